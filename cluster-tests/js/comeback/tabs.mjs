// One client in JavaScript or Python. It keeps itself in the rooms that it wants, and writes all that it sends and gets into the history.

import { readFileSync } from "node:fs";
import { Agent } from "node:http";
import { decodeJwt } from "jose";
import { io } from "socket.io-client";
import { path } from "../../../workers/test/lib/cluster.mjs";

/** @import { Round } from "./round.mjs" */
/** @typedef {{user: string, team: string, login: string, usesPackage: boolean, transports: string[], rooms: string[], tokenUrl?: string}} Profile The tab joins `rooms` itself. */

export const ACK_TIMEOUT = 3000;
export const MAX_QUEUED = 6;
const [CONNECT, EVENT, ACK] = [0, 2, 3];

const MANUAL = readFileSync(path("../docs/guides/client-libraries.md"), "utf8");
const sample = (heading) => new RegExp(`^#+ ${heading}$.*?^\`\`\`js\n(.*?)^\`\`\``, "ms").exec(MANUAL)[1];
const PAGES = { expiring: sample("Token expiry"), renewed: `${sample("Token expiry")}${sample("Refresh a token without reconnecting")}return renew;` };

function readToken(token) {
  const { rooms, issued, iat } = decodeJwt(token);
  return { rooms, issued, iat };
}

/** A TCP connection for each poll costs too much on a busy machine. */
export class PollingAgent extends Agent {
  reuseSocket(socket, request) {
    super.reuseSocket(socket, request);
    // Otherwise xmlhttprequest-ssl retries after a reset, with a request that it never sends.
    request.reusedSocket = false;
  }
}

class Tab {
  isConnected = false;
  /** The id of the newest socket. */
  socket;
  /** Whether the cluster is known to have the first rooms and the session of that socket. */
  isSettled = false;
  /** For each room, whether the tab wants to be in it. */
  wanted = new Map();
  /** The same as acks have confirmed it. `null` is unknown. */
  #confirmed = new Map();
  /** The calls without a good ack, by the number of the ack. */
  #open = new Map();
  #lastTries = new Map();
  #token;

  /** @param {Round} round @param {Profile} profile @param {boolean} canRecover */
  constructor({ history, setup }, profile, canRecover) {
    const { user, team, login } = profile;
    Object.assign(this, { history, setup, profile, name: `${user}-${history.nextId()}` });
    this.record("open", { user, team, login, canRecover, transports: profile.transports });
    for (const room of profile.rooms) this.toggle(room);
  }

  record(type, fields) {
    this.history.add(type, { tab: this.name, ...fields });
  }

  /** @param {string} room */
  toggle(room) {
    this.wanted.set(room, !this.wanted.get(room));
    this.record("want", { room, isIn: this.wanted.get(room) });
    this.syncRooms();
  }

  syncRooms() {
    for (const [room, isIn] of this.wanted) {
      if (isIn !== (this.#confirmed.has(room) && this.#confirmed.get(room))) this.ask(isIn ? "join" : "leave", room);
    }
  }

  /** A join or leave without an ack may have overtaken a later one. Only such rooms are set again, so that a lost room stays lost. */
  doubtRooms() {
    for (const room of this.doubtfulRooms()) this.#confirmed.set(room, null);
  }

  doubtfulRooms() {
    return new Set([...this.#open.values()].flatMap(({ changedRoom }) => changedRoom ?? []));
  }

  /** Emits, unless an earlier call for this room may still get its ack. @param {string} event @param {string} [room] */
  ask(event, room) {
    const { at = 0, pause = 0 } = this.#lastTries.get(room) ?? {};
    if (!this.isConnected || Date.now() < at + pause) return;
    this.#lastTries.set(room, { at: Date.now(), pause: Math.min(pause + ACK_TIMEOUT, 3 * ACK_TIMEOUT) });
    this.send(room ? [event, room] : [event]);
  }

  onLogin(token) {
    this.record("login", { token: (this.#token = readToken(token)) });
  }

  onConnect(socket) {
    this.onDisconnect("a further CONNECT");
    if (socket !== this.socket) [this.isSettled, this.#confirmed, this.#open] = [false, new Map(), new Map()];
    Object.assign(this, { socket, isConnected: true });
    this.#lastTries.clear();
    const { user, team, rooms } = this.profile;
    const given = [`user:${user}`, ...(this.#token?.rooms ?? [team])].filter((room) => !rooms.includes(room));
    this.record("connect", { socket, rooms: given, token: this.#token });
  }

  onSettled(socket) {
    if (socket !== this.socket || this.isSettled) return;
    this.isSettled = true;
    this.record("settled");
  }

  onDisconnect(reason) {
    // The JavaScript client also reports the end of a failed attempt.
    if (this.isConnected) this.record("disconnect", { reason });
    this.isConnected = false;
  }

  onRefusal(error) {
    this.record("refusal", { error });
  }

  onCall(number, [event, first, second, third]) {
    if (event === "flotilla:publish") return this.record("publish", { room: first, note: third });
    const changedRoom = ["join", "leave"].includes(event) ? first : undefined;
    const call = event === "flotilla:token" ? { name: "renew", token: readToken(first) } : { name: event === "room" ? "emit" : event, room: first, ...second };
    if (changedRoom) this.#confirmed.set(changedRoom, null);
    this.#open.set(number, { event, changedRoom, done: this.history.call({ tab: this.name, ...call }) });
  }

  onAck(number, answer) {
    const { event, changedRoom, done } = this.#open.get(number) ?? {};
    done?.({ error: answer?.error?.code ?? answer?.error, worker: answer?.worker, count: answer?.count, changesRooms: answer?.changesRooms });
    if (!done || answer?.error) return;
    this.#open.delete(number);
    if (changedRoom || event === "echo" || event === "stream") this.#lastTries.delete(changedRoom);
    if (changedRoom) this.#confirmed.set(changedRoom, event === "join");
  }

  onPart(part) {
    if (this.isConnected) this.record("part", part);
  }

  onMessage({ note, via }) {
    if (this.isConnected) this.record("receive", { note, via });
  }
}

/** A tab with a socket of the official client. */
export class SocketTab extends Tab {
  /** @param {Round} round @param {Profile} profile */
  constructor(round, profile) {
    super(round, profile, round.setup.recovery);
    const { user, team, transports } = profile;
    const query = { user, team, ...(round.setup.production && { flotilla_close: "client" }) };
    this.socketOptions = { transports, query, transportOptions: { polling: { agent: new PollingAgent({ keepAlive: true }) } } };
  }

  /** Packets show what events hide: each try of `retries`, late acks, and the connection that has carried each. */
  watch(client) {
    this.client = client;
    const write = client.packet.bind(client);
    let engineOfLogin;
    client.packet = (packet) => {
      if (packet.type === EVENT) this.onCall(packet.id, packet.data);
      if (packet.type === CONNECT && packet.data?.token && engineOfLogin !== client.io.engine) {
        engineOfLogin = client.io.engine;
        this.onLogin(packet.data.token);
      }
      write(packet);
    };
    // A replay comes before its CONNECT. If the connection ends between them, the next one has the same packets again.
    const messages = [];
    client.io.on("open", () => messages.splice(0));
    client.io.on("packet", ({ type, id, data }) => {
      if (type === CONNECT && client.active) this.onConnect(data.sid);
      if (type === ACK) this.onAck(id, data[0]);
      if (type === EVENT && data[0] === "msg") messages.push(() => this.onMessage(data[1]));
      if (type === EVENT && data[0] === "tick") messages.push(() => this.record("tick", data[1]));
      if (this.isConnected) for (const record of messages.splice(0)) record();
      if (type === EVENT && data[0] === "part") this.onPart(data[1]);
      if (type === EVENT && data[0] === "flotilla:published" && this.isConnected) this.#onPublished(data[1]);
    });
    // The history must have a connect before the packets with which the page reacts to it.
    const listeners = client.io.listeners("packet");
    listeners.unshift(listeners.pop());
    client.io.on("open", () => this.#watchUpgrade(client.io.engine));
    client.on("disconnect", (reason) => this.onDisconnect(reason));
    client.on("connect_error", ({ message, data }) => this.onRefusal(data?.code ?? message));
  }

  /** If the WebSocket breaks after the client has paused its polls, the client does nothing until its ping timeout. */
  #watchUpgrade(engine) {
    engine.on("upgradeError", () => {
      if (!engine.upgrading || engine.readyState !== "open") return;
      this.record("stuckUpgrade", { isStuck: true });
      engine.once("close", () => this.record("stuckUpgrade", { isStuck: false }));
    });
  }

  #onPublished({ room, data, user, socket }) {
    this.record("published", { room, note: data, user, sender: socket });
  }

  /** @param {string} room */
  say(room) {
    this.send(["room", room, { note: this.history.nextId() }]);
  }
}

/** The official client. With tokens, it runs the code of docs/guides/client-libraries.md. */
export class JavaScriptTab extends SocketTab {
  /** The members of each watched room. */
  #lists = new Map();
  #queued = 0;

  /** @param {Round} round @param {Profile} profile @param {() => string} nextUrl */
  constructor(round, profile, nextUrl) {
    super(round, profile);
    const { namespace, retries, tokens } = round.setup;
    const options = { forceNew: true, autoConnect: false, ...this.socketOptions, ...(retries && { retries: 20, ackTimeout: ACK_TIMEOUT }) };
    const open = (ofPage) => (this.client = io(nextUrl() + namespace, { ...ofPage, ...options }));
    const globals = { io: open, fetch: (_path, init) => fetch(profile.tokenUrl, init), console: { warn() {} }, location: { assign() {} } };
    if (tokens) this.renew = new Function(...Object.keys(globals), PAGES[tokens])(...Object.values(globals));
    else open();
    this.client.io.on("reconnect_attempt", () => (this.client.io.uri = nextUrl()));
    this.watch(this.client);
    this.#listen();
    this.client.connect();
  }

  #listen() {
    const { client } = this;
    client.on("presence", ({ room, members, joined = [], left = [] }) => {
      if (members) this.#lists.set(room, new Set());
      const list = this.#lists.get(room);
      if (!list) return;
      for (const { user } of members ?? joined) list.add(user);
      for (const user of left) list.delete(user);
      this.record("list", { room, users: [...list] });
    });
  }

  /** @param {string} room */
  publish(room) {
    if (this.isConnected) this.client.volatile.emit("flotilla:publish", room, "cursor", this.history.nextId());
  }

  /** With `retries`, events wait in one queue, which must not grow throughout a fault. */
  send(data) {
    if (this.setup.retries && this.#queued >= MAX_QUEUED) return;
    this.#queued += 1;
    this.client.emit(...data, () => (this.#queued -= 1));
  }

  close() {
    // The timers of a closed page do not run.
    this.client.close().connect = () => {};
    this.record("close");
  }
}

/** A client in the process of `clients.py`. It recovers with the helper of docs/guides/client-libraries.md, which prefers WebSocket. */
export class PythonTab extends Tab {
  /** @param {Round} round @param {Profile} profile @param {(line: string) => void} write */
  constructor(round, profile, write) {
    const usesHelper = round.setup.recovery && profile.transports.includes("websocket");
    super(round, profile, usesHelper);
    this.usesHelper = usesHelper;
    this.write = write;
  }

  send(data) {
    const number = this.history.nextId();
    this.onCall(number, data);
    this.write(`${JSON.stringify([this.name, this.socket, number, ...data])}\n`);
  }

  /** aiohttp repeats a poll that got no answer. Engine.IO cannot repeat the answer, so the socket must settle again. */
  onBrokenPoll() {
    this.isSettled = false;
    if (this.socket) this.record("brokenPoll");
  }
}
