// The official clients of an overload row, and the record of what became of their events.

import { createInterface } from "node:readline";
import { io } from "socket.io-client";
import { signToken } from "../../../../workers/test/lib/tokens.mjs";
import { SECRET } from "../../push/push.mjs";

/**
 * @typedef {object} Connection An attempt counts too.
 * @property {string} server the id of the node, or of the official server
 * @property {Set<string>} processes those that have begun its login
 * @property {number} [connected]
 * @property {number} [closed]
 * @property {string} [reason]
 *
 * @typedef {object} Job An event, or the login of a client. The ack of a login is its first `connect`.
 * @property {number} ms the time of its handler
 * @property {boolean} isLogin
 * @property {Connection[]} connections the one that has carried the event, or all of the login's client
 * @property {number} sent
 * @property {{process: string, began: number, ended?: number}[]} runs
 * @property {number} [acked]
 */

/** The number of placement keys. It shares no factor with the number of nodes. */
const KEYS = 10;

export class Crowd {
  /** By their ids. @type {Job[]} */
  jobs = [];
  /** @type {{socket: import("socket.io-client").Socket, login: Job}[]} */
  clients = [];
  /** When a handler of the load has last begun or ended. */
  lastProgress = Date.now();

  /** @param {{ms: number, bytes?: number}} load @param {() => {id: string, url: string}[]} servers those that run */
  constructor(load, servers) {
    this.load = load;
    this.servers = servers;
    this.padding = "x".repeat(load.bytes ?? 0);
  }

  /** Reads what the handlers of a process print. */
  watch({ name, child }) {
    createInterface(child.stdout).on("line", (line) => {
      const [, stage, id] = /^(began|ended) (\d+)$/.exec(line) ?? [];
      if (!stage) return;
      const { ms, runs, isLogin, connections } = this.jobs[id];
      if (ms > 0) this.lastProgress = Date.now();
      if (stage === "began") runs.push({ process: name, began: Date.now() });
      else runs.find(({ process, ended }) => process === name && !ended).ended = Date.now();
      if (isLogin && stage === "began") connections.at(-1).processes.add(name);
    });
  }

  #addJob(ms, isLogin) {
    this.jobs.push({ id: this.jobs.length, ms, isLogin, sent: Date.now(), connections: [], runs: [] });
    return this.jobs.at(-1);
  }

  /** Adds a client, which takes the next server for each attempt. @param {number} ms the time of its login */
  open(ms) {
    const number = this.clients.length;
    const login = this.#addJob(ms, true);
    const { connections } = login;
    const nextUrl = () => {
      const servers = this.servers();
      const { id, url } = servers[(number + connections.length) % servers.length];
      connections.push({ server: id, processes: new Set() });
      return url;
    };
    const socket = io(nextUrl(), {
      forceNew: true,
      transports: ["websocket"],
      perMessageDeflate: false,
      query: { key: `doc-${number % KEYS}` },
      auth: { token: signToken(SECRET, { sub: `${number}` }), id: login.id, ms },
    });
    const onClose = (reason) => {
      connections.at(-1).closed ??= Date.now();
      connections.at(-1).reason ??= reason.message ?? reason;
    };
    socket.io.on("reconnect_attempt", () => (socket.io.uri = nextUrl()));
    socket.on("disconnect", onClose).on("connect_error", onClose);
    socket.on("connect", () => {
      connections.at(-1).connected = Date.now();
      login.acked ??= Date.now();
    });
    socket.onAnyOutgoing((_event, id) => this.jobs[id].connections.push(connections.at(-1)));
    this.clients.push({ socket, login });
  }

  /** Resolves at the ack, and so perhaps never. @param {number} turn selects the client */
  send(turn, ms = this.load.ms) {
    const job = this.#addJob(ms, false);
    const { socket } = this.clients[turn % this.clients.length];
    return new Promise((resolve) => {
      socket.emit("work", job.id, ms, ms > 0 ? this.padding : "", (result) => {
        if (result?.error) job.error = result.error;
        else job.acked = Date.now();
        resolve();
      });
    });
  }

  close() {
    for (const { socket } of this.clients) socket.off("disconnect").close();
  }
}
