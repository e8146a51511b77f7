// A worker that speaks the frames of workers/PROTOCOL.md itself, on a link to a real node.

import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { WebSocket } from "ws";
import { until, within } from "./until.mjs";

/** Only nodes of 0.2.0 read these fields of the hello. */
const ABILITIES = { admits: true, last_changes: true, lease: true, moves: true, presence: true, sockets_parts: true };

let lastAsk = 0;

class RawWorker {
  /** The frames of the node that no call of `take` has returned yet. */
  frames = [];
  /** The number of each socket, by its id. */
  sockets = new Map();
  /** Returns the frames that answer the `connect` of a new client. */
  onConnect = (number) => [["accept", number]];
  /** Returns the frames that answer the `connect` of a recovered socket that must be checked. */
  onCheck = (number) => [
    ["admit", number],
    ["accept", number],
  ];
  onHelloSent = () => {};

  /** The worker handles no frame from the first one for which this is true. */
  stallsAt = () => false;
  #unhandled = [];

  constructor(ws) {
    this.ws = ws;
    ws.on("message", (text) => {
      const [, ...frames] = JSON.parse(text);
      this.frames.push(...frames);
      this.#unhandled.push(...frames);
      this.#handle();
    });
  }

  resume() {
    this.stallsAt = () => false;
    this.#handle();
  }

  #handle() {
    const stall = this.#unhandled.findIndex(this.stallsAt);
    const frames = this.#unhandled.splice(0, stall < 0 ? Infinity : stall);
    if (frames.length > 0) this.send(...frames.flatMap((frame) => this.#reply(frame)), ["done", frames.length]);
  }

  #reply({ 0: kind, 1: number, 3: id, 5: stage, 11: login }) {
    if (kind === "namespace") return [["verdict", number, null]];
    if (kind === "move") return [["moved", null]];
    if (kind !== "connect") return [];
    this.sockets.set(id, number);
    if (login.check) return this.onCheck(number);
    return stage === 0 ? this.onConnect(number) : [["accept", number]];
  }

  /** Sends the frames in one message. */
  send(...frames) {
    this.ws.send(JSON.stringify([0, ...frames]));
  }

  has(kind, first) {
    return this.frames.some((frame) => frame[0] === kind && frame[1] === first);
  }

  /** Waits for a frame of this kind, and with this first element if one is given. */
  take(kind, first) {
    const find = () => {
      const at = this.frames.findIndex((frame) => frame[0] === kind && (first === undefined || frame[1] === first));
      return at >= 0 && this.frames.splice(at, 1)[0];
    };
    return until(`the frame ${kind} ${first ?? ""}`, find, () => this.frames.slice(-20));
  }

  /** Resolves to `complete` of the ask, to its answers, and to the codes of its warnings. */
  async answered(ask) {
    const [, , complete] = await this.take("answered", ask);
    const answers = this.frames.filter((frame) => frame[0] === "answer" && frame[1] === ask);
    const warnings = this.frames.filter((frame) => frame[0] === "warning" && frame[3] === ask);
    return { complete, answers: answers.map((frame) => frame[2][0]), codes: warnings.map((frame) => frame[2]) };
  }

  /** Hands the clients over, and keeps the link. */
  async release() {
    this.send(["drain"]);
    await this.take("drained");
    this.send(["release"]);
    await this.take("released");
  }
}

/** The hooks of a worker whose test answers the checks of recovered sockets itself. */
export const MANUAL_CHECKS = { onCheck: () => [] };

export const newAsk = () => (lastAsk += 1);

/** Resolves to a worker that has its `welcome`, and that ends with the test `t`. */
export async function rawWorker(t, cluster, node, hello = {}, hooks = {}) {
  const ws = new WebSocket(`${node.workersUrl}/v1/workers`, { headers: { authorization: `Bearer ${cluster.key}` } });
  t.after(() => ws.terminate());
  await within("a link", once(ws, "open"));
  const worker = Object.assign(new RawWorker(ws), hooks);
  const calls = { process: randomUUID(), link: 1, sent: 0 };
  ws.send(JSON.stringify({ version: 1, namespaces: ["*"], calls, ...ABILITIES, ...hello }));
  worker.onHelloSent();
  [, worker.welcome] = await worker.take("welcome");
  return worker;
}
