// `io.engine` and `socket.conn` for connections that nodes hold. The engine is the official one, except for its last step.
"use strict";

const { EventEmitter } = require("node:events");
const { abortAtException, attemptOf, reportException } = require("../handshakes/attempts");
const { Backpressure } = require("./backpressure");
const { guardCors, guardMiddleware } = require("../handshakes/engine-guards");
const { HeldFrames } = require("./held-frames");
const { end, unfinishedDisconnect } = require("./life-cycle");
const official = require("../official");
const { RequestSocket } = require("../handshakes/request");
const { setImmediate } = require("../timers");
const { Transport } = require("./transport");
const { printOnce, warnOfIgnored, warnOfSilentEvent, warnOnce } = require("../warnings");

/** @import { IncomingMessage, ServerResponse } from "node:http" */
/** @import { Duplex } from "node:stream" */
/** @import { Middleware } from "../handshakes/engine-guards" */
/** @import { SocketHandle } from "./handle" */
/** @import { RequestDetails } from "../handshakes/request" */
/**
 * @typedef {RequestDetails & { id: string, protocol: number, transport: string, issued: number, remote: boolean, epoch?: number | null, request_id?: string }} ConnectionDetails
 * @typedef {{ type: number, nsp?: string, id?: number, data?: any }} Packet
 */

const PacketType = { CONNECT: 0, DISCONNECT: 1, EVENT: 2, ACK: 3 };
/** An event without an ack or attachments, in the default parser's encoding. */
const ENCODED_EVENT = /^2(?:(?<nsp>\/[^,]*),)?(?<json>\[.*)$/s;

const SECOND_REFUSAL =
  "The application has admitted a handshake in one worker, and has refused it in the worker that serves it, so that client connects again. " +
  "If io.engine.use or allowRequest consumes a single-use token, move that check into io.use";

const { BAD_REQUEST, FORBIDDEN, UNKNOWN_SID } = /** @type {any} */ (official.Engine).errors;

/** @type {Set<string | symbol>} the events of Engine.IO's server that a worker never emits */
const SILENT_ENGINE_EVENTS = new Set(["drain", "flush"]);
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
 * @param {unknown} data
 * @returns {Packet | undefined} nothing unless `data` matches `ENCODED_EVENT` and has valid JSON
 */
function decodeEvent(data) {
  const { nsp = "/", json = "" } = (typeof data === "string" && ENCODED_EVENT.exec(data)?.groups) || {};
  try {
    return { type: PacketType.EVENT, nsp, data: JSON.parse(json) };
  } catch {
    return undefined;
  }
}

/** Replaces the WebSocket server of the official engine, which adds its headers at the event `headers`. */
class UpgradeAcceptor extends EventEmitter {
  /** @param {object} options */
  constructor(options) {
    super();
    this.options = options;
  }

  /**
   * @param {IncomingMessage} request
   * @param {Duplex} socket
   */
  handleUpgrade(request, socket) {
    if (!socket.writable) return void socket.destroy();
    const lines = ["HTTP/1.1 101 Switching Protocols"];
    this.emit("headers", lines, request);
    attemptOf(request)?.acceptUpgrade(request, Buffer.from(`${lines.join("\r\n")}\r\n\r\n`));
  }

  close() {}
}

class Engine extends official.Engine {
  /** The connections whose application reads how much waits for the client. */
  measuredCount = 0;
  /** The start of each URL that the HTTP server of Socket.IO passes to this engine. */
  prefix = "";
  /** @type {Middleware} applies the current value of the option `cors`, which the application can assign at any time */
  corsMiddleware = (request, response, next) => (this.opts.cors ? this.#runCors(request, response, next) : next());
  /** The setting `engine.allow_eio3` of the linked node. */
  nodeAllowsEio3 = false;
  #generateId = super.generateId;
  /** @type {Middleware} that of the package `cors` */
  #runCors = new official.Engine({
    cors: (/** @type {any} */ request, /** @type {any} */ done) => guardCors(this.opts.cors)(request, done),
    wsEngine: UpgradeAcceptor,
  })["middlewares"][0];
  #proxy;

  /** @param {import("../handshakes/proxy").ClientProxy} proxy */
  constructor(proxy) {
    super({ wsEngine: UpgradeAcceptor });
    this.#proxy = proxy;
    this.on("newListener", (/** @type {string | symbol} */ event) => {
      if (SILENT_ENGINE_EVENTS.has(event)) warnOfSilentEvent("io.engine", event);
    });
  }

  /**
   * Socket.IO creates its engine when it is attached. This one exists from the start, and gets its options later.
   * @param {Record<string, any>} options
   */
  configure(options) {
    const given = Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined));
    const { opts } = new official.Engine({ ...given, wsEngine: UpgradeAcceptor });
    /** @type {Record<string, any>} */
    this.opts = opts;
    this.prefix = this._computePath(options);
    this.init();
  }

  /**
   * @param {import("node:http").Server} server
   * @param {import("engine.io").AttachOptions} [options]
   */
  attach(server, options = {}) {
    super.attach(server, options);
    // That listener would close the connections, which the worker hands over instead.
    server.off("close", /** @type {any} */ (server.listeners("close").at(-1)));
    this.#proxy.attach(server, this._computePath(options));
  }

  /** @type {import("engine.io").Server["handleRequest"]} */
  handleRequest(request, response) {
    const runStack = () => super.handleRequest(request, response);
    if (request.socket instanceof RequestSocket) abortAtException(request, runStack);
    else abortAtException(request, () => this.#proxy.handleRequest(request, response, runStack));
  }

  /** @type {import("engine.io").Server["handleUpgrade"]} */
  handleUpgrade(request, socket, head) {
    const runStack = () => super.handleUpgrade(request, socket, head);
    if (request.socket instanceof RequestSocket) abortAtException(request, runStack);
    else abortAtException(request, () => this.#proxy.handleUpgrade(request, socket, head, runStack));
  }

  /** @type {(request: IncomingMessage, response: ServerResponse, done: (error?: unknown) => void) => void} */
  _applyMiddlewares(request, response, done) {
    // Without any middleware, the official engine proceeds synchronously.
    const all = this.opts.cors ? [this.corsMiddleware, ...this.middlewares] : this.middlewares;
    const proceed = (/** @type {unknown} */ error) => abortAtException(request, () => done(error));
    super._applyMiddlewares.call({ middlewares: all.map(guardMiddleware) }, request, response, proceed);
  }

  /** @type {(request: any, isUpgrade: boolean, done: (code?: number, context?: any) => void) => void} */
  verify(request, isUpgrade, done) {
    // Only handshakes come here. With the sid of an open connection, one would skip `allowRequest`.
    if (request._query.sid) return done(UNKNOWN_SID, { sid: request._query.sid });
    let isDecided = false;
    /** @type {typeof done} */
    const decide = (code, context) => {
      if (isDecided) return;
      isDecided = true;
      if (code === FORBIDDEN || context?.error)
        attemptOf(request)?.noteForbidden?.(typeof context.message === "string" ? context.message : "Forbidden");
      abortAtException(request, () => done(code, context));
    };
    // An open connection keeps the transports of the version that admitted it.
    const isStored = attemptOf(request)?.isStored;
    const engine = isStored
      ? { __proto__: this, opts: { ...this.opts, transports: [request._query.transport] } }
      : this;
    Promise.try(() => super.verify.call(engine, request, isStored || isUpgrade, decide)).catch((error) => {
      reportException("allowRequest", error);
      decide(BAD_REQUEST, { name: "ALLOW_REQUEST_FAILURE", error: error ?? true });
    });
  }

  /**
   * The last step of a polling handshake, which would create the connection.
   * @param {string} transport is `websocket` for a stored request, if the application no longer takes upgrades
   * @param {IncomingMessage} request
   */
  handshake(transport, request) {
    if (transport === "websocket") transport = "polling";
    const lastStep = (/** @type {string} */ id) => this.#officialResponse(transport, request, id);
    abortAtException(request, () => attemptOf(request)?.acceptPolling(request, lastStep));
  }

  /**
   * Lets the official code respond to a polling handshake, with its cookie and its events for headers, and discards
   * the connection that it creates.
   * @param {string} transport
   * @param {IncomingMessage} request
   * @param {string} id
   */
  async #officialResponse(transport, request, id) {
    const response = { headers: {}, body: "" };
    // The node will refuse this revision with the headers of the verdict, which must not have those of a connection.
    const { EIO } = /** @type {any} */ (request)._query;
    if (EIO !== "4" && !this.opts.allowEIO3 && !this.nodeAllowsEio3) return response;
    const recorder = {
      writeHead: (/** @type {number} */ _status, /** @type {{}} */ headers) => (response.headers = headers),
      end: (/** @type {string} */ body) => (response.body = body),
    };
    /** @type {any} */
    const engine = {
      __proto__: official.Engine.prototype,
      // The node refuses revision 3, because its setting applies unless the application has the option.
      opts: { ...this.opts, allowEIO3: true, httpCompression: false, initialPacket: undefined },
      clients: {},
      generateId: () => id,
      emit: (/** @type {string} */ event, /** @type {any[]} */ ...args) => {
        if (event.endsWith("headers")) this.emit(event, ...args);
        if (event !== "connection") return;
        // Otherwise the transport would wait 30 s for a last poll, and keep the process alive.
        args[0].transport.discard();
        args[0].onClose("forced close");
      },
    };
    await engine.handshake(transport, Object.assign(request, { res: recorder }), () => {
      throw new Error(`Engine.IO cannot create the transport ${transport} for this request`);
    });
    return response;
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
  /** Runs at the first CONNECT, so a connection that this worker only closes does not reach the application. */
  #admit;
  /** @type {boolean | Promise<boolean> | undefined} whether the application's HTTP stack admits the request */
  #admission;
  #isNew;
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
    const { request, admit } = dispatcher.worker.verdicts.requestOf(details, dispatcher.localEnd);
    this.request = request;
    this.#admit = admit;
    this.#isNew = isNew;
    engine.clients[this.id] = this;
    engine.clientsCount += 1;
  }

  /**
   * Gives Socket.IO the CONNECT packet of a socket.
   * @param {SocketHandle} handle
   * @param {object} auth
   */
  async connect(handle, auth) {
    const isAdmitted = await (this.#admission ??= this.#admit());
    const disconnect = unfinishedDisconnect(handle.id);
    if (disconnect) await disconnect;
    if (!isAdmitted) {
      const { placement } = this.#dispatcher;
      if (this.#isNew && placement && placement !== "single") printOnce("second refusal", SECOND_REFUSAL);
      // The client's next handshake gets the application's response.
      return handle.reconnect();
    }
    if (handle.hasEnded) return;
    const { socket } = this.request;
    if (socket instanceof RequestSocket) RequestSocket.listen(socket, { close: () => this.close() });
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
    (this.heldFrames ??= new HeldFrames(this.link)).holdUntil(change);
  }

  /** @param {Promise<void>} verdict */
  holdForLogin(verdict) {
    (this.heldFrames ??= new HeldFrames(this.link)).holdForLogin(verdict);
  }

  /**
   * The same as `send`, except for the only packet that Socket.IO writes without a socket: the refusal of an unknown namespace.
   * @param {Packet} packet
   * @param {{ compress?: boolean }} [options]
   * @param {unknown} [callback]
   */
  write(packet, options, callback) {
    if (!packet?.nsp) return this.send(packet, options, callback);
    for (const handle of this.handles)
      if (handle.namespace === packet.nsp && !handle.socket) handle.refuse(packet.data);
    return this;
  }

  /**
   * Sends an event that the application has encoded itself. The link cannot carry other data.
   * @param {unknown} data
   * @param {{ compress?: boolean }} [options]
   * @param {unknown} [callback]
   */
  send(data, options, callback) {
    if (this.readyState !== "open") return this;
    const packet = decodeEvent(data);
    const handle = this.handles.values().find(({ namespace, socket }) => socket && namespace === packet?.nsp);
    if (!packet || !handle) {
      warnOfIgnored("socket.conn.send() with other data than an event for a socket", "Use socket.emit()");
      return this;
    }
    handle.write(packet, { compress: options?.compress });
    const onSent = typeof options === "function" ? options : callback;
    if (typeof onSent === "function") setImmediate(() => onSent(this.transport));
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
