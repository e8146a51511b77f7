// Stands in for Engine.IO: `io.engine`, `socket.conn` and `socket.request` for connections that nodes hold.
"use strict";

const { createHash, randomBytes } = require("node:crypto");
const { EventEmitter } = require("node:events");
const cors = require("cors");
const { Backpressure } = require("./backpressure");
const { HeldFrames } = require("./held-frames");
const { KeptRequests, beforeCheck, completeQuery, watchRequest, withoutAddedKeys } = require("./kept-requests");
const { end, unfinishedDisconnect } = require("./life-cycle");
const { RequestSocket, createRequest } = require("./request");
const { HandshakeResponse, warnOfFailedEnd } = require("./response");
const { Transport } = require("./transport");
const { printOnce, warnOfIgnored, warnOfSilentEvent, warnOnce } = require("./warnings");

/** @import { IncomingMessage, ServerResponse } from "node:http" */
/** @import { SocketHandle } from "./handle" */
/** @import { KeptRequest } from "./kept-requests" */
/** @import { RequestDetails } from "./request" */
/**
 * @typedef {RequestDetails & { id: string, protocol: number, transport: string, issued: number, remote: boolean, epoch?: number | null, request_id?: string }} ConnectionDetails
 * @typedef {(request: IncomingMessage, response: ServerResponse, next: (error?: unknown) => void) => void} Middleware
 * @typedef {{ type: number, nsp?: string, id?: number, data?: any }} Packet
 */

const PacketType = { CONNECT: 0, DISCONNECT: 1, EVENT: 2, ACK: 3 };

const SECOND_REFUSAL =
  "allowRequest has refused a new client at its second run, so that client connects again. With placement by key, " +
  "a check that puts values on the request also runs in the serving worker. If it uses up a ticket, move it into io.use";

/** Beyond this number, the engine forgets the client that has failed first. */
const MAX_FAILED_CLIENTS = 10_000;
/** These differ between the handshakes of one client. */
const ENGINE_PARAMETERS = ["t", "sid", "transport"];

/** @type {Set<string | symbol>} the events of Engine.IO's server that a worker never emits */
const SILENT_ENGINE_EVENTS = new Set(["connection_error", "drain", "flush", "headers", "initial_headers"]);
/** @type {Set<string | symbol>} the same for a connection */
const SILENT_CONNECTION_EVENTS = new Set(["flush", "heartbeat", "message", "packet", "upgrading"]);

/** Leaves packets as they are, because the node has parsed them. */
const identityParser = {
  Encoder: class {
    /** @param {Packet} packet */
    encode(packet) {
      return [packet];
    }
  },
  Decoder: class extends EventEmitter {
    /** @param {Packet} packet */
    add(packet) {
      this.emit("decoded", packet);
    }
    destroy() {
      this.removeAllListeners();
    }
  },
};

/**
 * Recognises a client that tries again with the same credentials.
 * @param {RequestDetails} details
 */
function clientKey({ url, headers, address }) {
  const query = new URLSearchParams(url.replace(/^[^?]*/, ""));
  for (const name of ENGINE_PARAMETERS) query.delete(name);
  const parts = [address, headers.cookie, headers.authorization, String(query)];
  return createHash("sha256").update(JSON.stringify(parts)).digest("base64");
}

/** @param {number} status of HTTP */
const canPass = (status) => status >= 500 || status === 408 || status === 429;

class Engine extends EventEmitter {
  /** @type {Record<string, Connection>} */
  clients = {};
  clientsCount = 0;
  /** The connections whose application reads how much waits for the client. */
  measuredCount = 0;
  /** @type {Middleware[]} */
  middlewares = [];
  /** @type {import("engine.io").ServerOptions & { path?: string }} */
  opts = {};
  /** @type {Set<string>} the clients for which a middleware has failed, by `clientKey` */
  #failedClients = new Set();
  keptRequests = new KeptRequests();

  #generateId = () => randomBytes(15).toString("base64url");
  #proxy;

  /** @param {import("./proxy").ClientProxy} proxy */
  constructor(proxy) {
    super();
    this.#proxy = proxy;
    this.on("newListener", (event) => SILENT_ENGINE_EVENTS.has(event) && warnOfSilentEvent("io.engine", event));
  }

  /** @type {import("engine.io").Server["handleRequest"]} */
  handleRequest(request, response) {
    this.#proxy.handleRequest(request, response, this.opts);
  }

  /** @type {import("engine.io").Server["handleUpgrade"]} */
  handleUpgrade(request, socket, head) {
    this.#proxy.handleUpgrade(request, socket, head, this.opts);
  }

  /** @type {import("engine.io").Server["attach"]} */
  attach(server, options) {
    this.#proxy.attach(server, { ...this.opts, path: "/engine.io", ...options });
  }

  /** @param {string} transport */
  upgrades(transport) {
    return transport === "polling" && this.opts.allowUpgrades !== false ? ["websocket"] : [];
  }

  get generateId() {
    return this.#generateId;
  }

  set generateId(generate) {
    warnOfIgnored("io.engine.generateId", "Keep your own id in the session");
    this.#generateId = generate;
  }

  /** @param {{ close?(): void }} session */
  async onWebTransportSession(session) {
    warnOfIgnored("io.engine.onWebTransportSession", "Let clients use a WebSocket");
    session.close?.();
  }

  /** @param {Middleware} middleware */
  use(middleware) {
    this.middlewares.push(middleware);
  }

  /**
   * The option `cors` as a middleware, if it has a function. That can refuse a page on every transport, by an error.
   * Other values only choose headers, which the nodes do.
   * @returns {Middleware[]}
   */
  get #originCheck() {
    /** @type {any} */
    const options = this.opts.cors;
    return typeof options === "function" || typeof options?.origin === "function" ? [cors(options)] : [];
  }

  get checksHandshakes() {
    return Boolean(this.opts.allowRequest) || this.middlewares.length > 0 || this.#originCheck.length > 0;
  }

  /**
   * Only a refused handshake gives a client both a `connect_error` and a retry, as on npm's server. So the middlewares
   * also run here, but only for a client for which they have failed: they may use up a ticket.
   * @param {RequestDetails & { id: string }} details
   * @param {import("./request").LocalEnd} local
   * @param {(verdict: string | null | { keeps_request: true }) => void} decide
   */
  async checkHandshake(details, local, decide) {
    const request = createRequest(details, local);
    const checkedRequest = beforeCheck(request);
    const hasFailed = this.#failedClients.size > 0 && this.#failedClients.delete(clientKey(details));
    const outcome = await (hasFailed ? this.admit(request, details) : this.#runMiddlewares(this.#originCheck, request));
    if (outcome !== "admitted") return decide("Bad request");
    if (!this.opts.allowRequest) return decide(null);
    const hasChanged = watchRequest(request);
    this.opts.allowRequest(request, (message, isAllowed) => {
      if (!isAllowed) return decide(String(message ?? "Forbidden"));
      if (!hasChanged()) return decide(null);
      this.keptRequests.keep(details.id, checkedRequest());
      decide({ keeps_request: true });
    });
  }

  /**
   * Runs `allowRequest` again, for a connection whose first check has put values on a request that this worker lacks.
   * @param {IncomingMessage} request
   * @returns {Promise<KeptRequest | undefined>} nothing after a refusal
   */
  repeatCheck(request) {
    const checkedRequest = beforeCheck(request);
    return new Promise((resolve) => {
      if (!this.opts.allowRequest) return resolve(checkedRequest());
      this.opts.allowRequest(request, (_message, isAllowed) => resolve(isAllowed ? checkedRequest() : undefined));
    });
  }

  /**
   * Checks the origin again, because a worker of another version may have allowed the handshake.
   * @param {IncomingMessage} request
   * @param {RequestDetails} details
   * @param {boolean} [endsResponse] true for one run of each handshake
   */
  async admit(request, details, endsResponse) {
    const middlewares = [...this.#originCheck, ...this.middlewares];
    const outcome =
      middlewares.length === 0 ? "admitted" : await this.#runMiddlewares(middlewares, request, endsResponse);
    if (outcome !== "failed") return outcome;
    const [first] = this.#failedClients.add(clientKey(details));
    if (this.#failedClients.size > MAX_FAILED_CLIENTS) this.#failedClients.delete(first);
    return outcome;
  }

  /**
   * A middleware that ends the response refuses the client. An error may have a cause that passes, such as a session
   * store that is down.
   * @param {Middleware[]} middlewares
   * @param {IncomingMessage} request
   * @returns {Promise<"admitted" | "refused" | "failed">}
   */
  #runMiddlewares(middlewares, request, endsResponse = false) {
    if (middlewares.length === 0) return Promise.resolve("admitted");
    return new Promise((resolve) => {
      const handshake = new HandshakeResponse(request, endsResponse);
      const { response } = handshake;
      const remaining = [...middlewares];
      let isEnding = false;
      handshake.ended.then(() => isEnding || resolve(canPass(response.statusCode) ? "failed" : "refused"));
      /** @param {unknown} [error] */
      const next = (error) => {
        // express-session reports a failed save in this way.
        if (isEnding) return void (error && warnOfFailedEnd(error));
        const middleware = remaining.shift();
        if (!error && middleware) return middleware(request, response, next);
        // A middleware can refuse the client, and call `next` nevertheless.
        if (handshake.hasEnded) return;
        isEnding = true;
        handshake.end(error ? 400 : 200).then(() => resolve(error ? "failed" : "admitted"));
      };
      Object.assign(request, { res: response });
      next();
    });
  }

  close() {
    for (const connection of Object.values(this.clients)) connection.close();
    return this;
  }
}

/** @type {WeakMap<object, SocketHandle>} Socket.IO passes only `auth` from a CONNECT to the new socket. */
const handlesByAuth = new WeakMap();

class Connection extends EventEmitter {
  /** @type {Set<SocketHandle>} */
  handles = new Set();
  readyState = "open";
  upgrading = false;
  upgraded = false;
  /** The `step` of the link in which the last packet was written. */
  writtenAt = -1;
  /** The packets of that step. A producer often asks for `writeBuffer` only after it has written them. */
  #lastPackets = 0;
  #lastBytes = 0;
  /** @type {Backpressure | undefined} from the first listener for `drain`, or the first question for a size */
  backpressure;
  /** Whether `packetCreate` has ever had a listener. */
  isWatched = false;
  /** @type {string | undefined} replaces the reason that the node gives for the end */
  closeReason;
  /** @type {HeldFrames | undefined} */
  heldFrames;
  #dispatcher;
  /** @type {Promise<"admitted" | "refused" | "failed">} after "failed", the client must connect again */
  #admission;
  #isAnnounced = false;

  /**
   * @param {Engine} engine
   * @param {import("./dispatcher").Dispatcher} dispatcher
   * @param {number} number
   * @param {ConnectionDetails} details
   * @param {boolean} isNew false if another worker has had the connection
   */
  constructor(engine, dispatcher, number, details, isNew) {
    super();
    this.on("newListener", this.#noteListener);
    this.server = engine;
    this.#dispatcher = dispatcher;
    this.link = dispatcher.link;
    this.number = number;
    this.details = details;
    this.id = details.id;
    this.protocol = details.protocol;
    this.remoteAddress = details.address;
    /** @type {Transport} */
    this.transport = new Transport(this, details.transport);
    const kept = details.request_id === undefined ? undefined : engine.keptRequests.take(details.request_id);
    const close = () => this.close();
    if (kept) RequestSocket.attach(kept.request.socket, close);
    if (kept && details.query) completeQuery(kept, details.query);
    this.request = kept?.request ?? createRequest(details, { ...dispatcher.localEnd, close });
    engine.clients[this.id] = this;
    engine.clientsCount += 1;
    const lacksValues = details.request_id !== undefined && !kept;
    this.#admission = lacksValues ? this.#checkAndAdmit(isNew) : this.#admit(kept, isNew);
  }

  /**
   * @param {KeptRequest | undefined} checked
   * @param {boolean} isNew
   */
  #admit(checked, isNew) {
    const admit = () => this.server.admit(this.request, this.details, isNew);
    return checked && this.server.middlewares.length > 0 ? withoutAddedKeys(checked, admit) : admit();
  }

  /**
   * After a refusal, the client repeats its handshake, with fresh credentials.
   * @param {boolean} isNew
   * @returns {Promise<"admitted" | "refused" | "failed">}
   */
  async #checkAndAdmit(isNew) {
    const checked = await this.server.repeatCheck(this.request);
    if (checked) return this.#admit(checked, isNew);
    const { placement } = this.#dispatcher;
    if (isNew && placement && placement !== "single") printOnce("second refusal", SECOND_REFUSAL);
    return "failed";
  }

  /**
   * Gives Socket.IO the CONNECT packet of a socket.
   * @param {SocketHandle} handle
   * @param {object} auth
   */
  async connect(handle, auth) {
    const outcome = await this.#admission;
    const disconnect = unfinishedDisconnect(handle.id);
    if (disconnect) await disconnect;
    if (outcome === "failed") return handle.reconnect();
    if (outcome === "refused") return handle.refuse({ message: "Bad request" });
    if (handle.hasEnded) return;
    handlesByAuth.set(auth, handle);
    // For protocol 3, Socket.IO would connect to "/" by itself and look for `auth` in the name. The node has done both.
    this.protocol = 4;
    if (!this.#isAnnounced) this.server.emit("connection", this);
    this.#isAnnounced = true;
    this.emit("data", { type: PacketType.CONNECT, nsp: handle.namespace, data: auth });
    this.protocol = this.details.protocol;
  }

  /** @param {Promise<void>} change of rooms, which a handler awaits */
  holdUntil(change) {
    (this.heldFrames ??= new HeldFrames()).holdUntil(change);
  }

  /** @param {Promise<void>} verdict */
  holdForLogin(verdict) {
    (this.heldFrames ??= new HeldFrames()).holdForLogin(verdict);
  }

  /**
   * Receives the only packet that Socket.IO writes without a socket: the refusal of an unknown namespace.
   * @param {Packet} packet
   */
  write(packet) {
    if (!packet?.nsp) return this.send();
    for (const handle of this.handles)
      if (handle.namespace === packet.nsp && !handle.socket) handle.refuse(packet.data);
    return this;
  }

  send() {
    warnOfIgnored("socket.conn.send() or write()", "Use socket.emit()");
    return this;
  }

  /**
   * Emits `packetCreate` for an event or an ack.
   * @param {Packet} packet
   * @param {{ compress?: boolean }} flags
   */
  notifyPacket({ type, nsp, id, data }, { compress = true }) {
    if (this.listenerCount("packetCreate") === 0) return;
    const text = `${type}${nsp === "/" ? "" : `${nsp},`}${id ?? ""}${JSON.stringify(data)}`;
    this.emit("packetCreate", { type: "message", data: text, options: { compress } });
  }

  /** @param {string | symbol} event */
  #noteListener(event) {
    if (event === "drain") this.followClient();
    else if (event === "packetCreate") {
      this.isWatched = true;
      this.server.emit("outgoing_listener");
    }
    // The first listener for `data` is that of Socket.IO.
    else if (SILENT_CONNECTION_EVENTS.has(event) || (event === "data" && this.listenerCount(event) > 0))
      warnOfSilentEvent("socket.conn", event);
  }

  /**
   * @param {SocketHandle} handle
   * @param {number} bytes of an event or an ack
   */
  noteWrite(handle, bytes) {
    const isSameStep = this.writtenAt === this.link.step;
    this.writtenAt = this.link.step;
    this.#lastPackets = isSameStep ? this.#lastPackets + 1 : 1;
    this.#lastBytes = isSameStep ? this.#lastBytes + bytes : bytes;
    this.backpressure?.noteWrite(handle, bytes);
  }

  /** Makes the node report on the client's outbox, until the connection ends. */
  followClient() {
    if (this.backpressure) return this.backpressure;
    const hasWritten = this.writtenAt === this.link.step && this.handles.size > 0;
    const written = hasWritten ? { packets: this.#lastPackets, bytes: this.#lastBytes } : { packets: 0, bytes: 0 };
    return (this.backpressure = new Backpressure(this, this.#dispatcher, written));
  }

  /** Like `followClient`, for an application that reads a size. */
  measure() {
    const backpressure = this.followClient();
    if (!backpressure.isMeasured && this.readyState !== "closed") {
      backpressure.isMeasured = true;
      this.server.measuredCount += 1;
    }
    return backpressure;
  }

  get writeBuffer() {
    return this.measure().writeBuffer;
  }

  set writeBuffer(_packets) {
    warnOnce("writeBuffer", "An assignment to socket.conn.writeBuffer drops no packet, because the nodes hold them");
  }

  emitDrain() {
    this.emit("drain");
    this.transport.emit("drain");
    this.transport.emit("ready");
  }

  /** @param {string} name */
  upgrade(name) {
    this.upgraded = true;
    this.transport = new Transport(this, name);
    this.emit("upgrade", this.transport);
  }

  close() {
    if (this.readyState !== "open") return;
    this.readyState = "closing";
    this.link.send("close", this.number);
  }

  /** Closes the connection because the worker stops. The events that the client has sent until then still arrive. */
  closeForStop() {
    this.closeReason = "server shutting down";
    if (this.readyState !== "open") return;
    this.readyState = "closing";
    this.link.send("close", this.number, true);
  }

  /**
   * @param {number} cause
   * @param {string} reason
   * @param {(run: () => void) => void} [guard] calls each handler
   */
  end(cause, reason, guard = (run) => run()) {
    this.readyState = "closed";
    delete this.server.clients[this.id];
    this.server.clientsCount -= 1;
    if (this.backpressure?.isMeasured) this.server.measuredCount -= 1;
    for (const handle of this.handles) guard(() => end(handle, cause, { reason }));
    for (const listener of this.rawListeners("close")) {
      guard(() => {
        /** @type {unknown} */
        const result = listener.call(this, reason);
        if (!(result instanceof Promise)) return;
        // A handover waits for it. `finally` leaves a rejection unhandled, as it is without this package.
        this.#dispatcher.runningHandlers += 1;
        result.finally(() => (this.#dispatcher.runningHandlers -= 1));
      });
    }
  }
}

exports.Connection = Connection;
exports.Engine = Engine;
exports.PacketType = PacketType;
exports.handlesByAuth = handlesByAuth;
exports.identityParser = identityParser;
