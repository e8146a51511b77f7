// Hooks into Socket.IO's sockets and namespaces, so that they get their ids from nodes and write to the link.
"use strict";

const { DIRECT_OF_SOCKET } = require("../calls/direct");
const { CONNECT_EVENT } = require("./dropped-events");
const { handlesByAuth } = require("./engine");
const { watchHandshake } = require("../handshakes/handshake");
const { Cause, Origin, behindGate, end, gate, runFor } = require("./life-cycle");
const { RenamableSocket } = require("./own-ids");
const { roomNames, splitNames } = require("../calls/rooms");
const { replaceSessionProperty, unlessEmpty } = require("../data/session-api");
const { readChanges } = require("../data/session-values");
const { delay } = require("../timers");

/** @import { SocketHandle } from "./handle" */

/** After a handover, events wait this long for async `connection` handlers, and then for a first listener. */
const HANDLER_WAIT_MS = 5000;
const LISTENER_WAIT_MS = 1000;
/** A flag with the handle of the socket whose `emit` was called. */
const SENDER = Symbol("sender");
const RESERVED_EVENTS = new Set(["error", "disconnect", "disconnecting"]);

/**
 * @param {string} event
 * @returns {string | undefined} nothing if Socket.IO itself emits the event
 */
const clientEvent = (event) => (RESERVED_EVENTS.has(event) ? undefined : event);

/** @param {object} socket */
const handleOf = (socket) => /** @type {SocketHandle} */ (Socket.findHandle(socket));

class Socket extends RenamableSocket {
  #handle;

  /**
   * @param {SocketHandle} handle
   * @param {unknown[]} args of Socket.IO's constructor
   */
  constructor(handle, ...args) {
    super(handle.id, ...args);
    this.#handle = handle;
  }

  /**
   * @param {unknown} value
   * @returns {SocketHandle | undefined} nothing for other values, and while Socket.IO's constructor runs
   */
  static findHandle(value) {
    return typeof value === "object" && value !== null && #handle in value ? value.#handle : undefined;
  }

  get data() {
    return handleOf(this).data;
  }

  set data(data) {
    const handle = Socket.findHandle(this);
    // The constructor assigns an empty object before there is a handle.
    if (handle) handle.data = data;
  }

  get session() {
    return unlessEmpty(handleOf(this).session.values);
  }

  set session(value) {
    replaceSessionProperty(this, value);
  }

  /** @param {unknown} values */
  setSession(values) {
    handleOf(this).setSession(readChanges(values));
  }

  /**
   * With `connectionStateRecovery`, Socket.IO passes this call to the adapter, like an emit to the room `socket.id`.
   * @param {unknown[]} args
   */
  emit(...args) {
    const handle = Socket.findHandle(this);
    if (!handle || (this.id === handle.id && !handle.isInRecoveryCheck && !handle.hasEnded)) return super.emit(...args);
    this.flags[SENDER] = handle;
    try {
      return super.emit(...args);
    } finally {
      delete this.flags[SENDER];
    }
  }

  /** @param {import("./engine").Packet} packet */
  packet(packet, flags = {}) {
    handleOf(this).write(packet, flags);
  }

  /** Socket.IO calls this when the middleware of an ended socket returns. By then, its client may have recovered the id. */
  _cleanup() {
    const newest = this.adapter.handles.get(this.#handle.id);
    if (!newest || newest === handleOf(this)) super._cleanup();
  }

  /** Removes a socket that may live on, without its handlers. Its later joins and leaves still take effect. */
  _forget() {
    const handle = this.#handle;
    if (this.connected) {
      this.connected = false;
      this._cleanup();
    }
    // The `_cleanup` of Socket.IO 4.6.0 leaves it there.
    if (this.nsp.sockets.get(handle.id) === this) this.nsp.sockets.delete(handle.id);
    for (const kind of /** @type {const} */ (["join", "leave"])) {
      this[kind] = (/** @type {unknown} */ rooms) => {
        if (gate(handle.worker, kind, handle) === "drop") return;
        const { successor } = handle;
        if (successor) return behindGate(() => successor[kind](rooms));
        const names = roomNames([rooms].flat()).filter((name) => name !== handle.id);
        for (const part of splitNames(names)) handle.sendByName(kind, part);
        handle.worker.roomChanges.lastNamespace = handle.namespace;
      };
    }
  }

  disconnect(close = false) {
    const handle = this.#handle;
    // Socket.IO also calls this for the sockets that `disconnect(true)` has just ended.
    const isClosing = this.connected && handle.cause === Cause.DISCONNECTED && handle.reachableUntil === 0;
    if (!isClosing && gate(handle.worker, "disconnect", handle) === "drop") return this;
    if (!this.connected && handle.hasEnded) handle.sendByName("disconnect", Boolean(close));
    if (close && this.connected) {
      // One frame for both steps. A client that only saw its connection end would connect again.
      handleOf(this).disconnect(true);
      this.conn.readyState = "closing";
    }
    return super.disconnect(close);
  }

  /**
   * Counts an async handler as unfinished until it returns.
   * @param {string} event
   * @param {Function} listener
   */
  on(event, listener) {
    const handle = Socket.findHandle(this);
    if (!handle || typeof listener !== "function") return super.on(event, listener);
    const name = clientEvent(event);
    /** @param {unknown[]} args */
    const counted = (...args) => handle.call(listener, this, args, name);
    // `off` and `listeners` look through a wrapper that has this property.
    return super.on(event, Object.assign(counted, { listener }));
  }

  /**
   * @param {string} event
   * @param {Function} listener
   */
  once(event, listener) {
    // `off` does not find a listener that an instrumentation has wrapped.
    let hasRun = false;
    /** @param {unknown[]} args */
    const counted = (...args) => {
      if (hasRun) return undefined;
      hasRun = true;
      this.off(event, counted);
      return handleOf(this).call(listener, this, args, clientEvent(event));
    };
    return super.on(event, Object.assign(counted, { listener }));
  }

  /** @param {import("./engine").Packet} packet */
  onevent({ data: args, id }) {
    if (id !== undefined) args.push(this.ack(id));
    const catchAll = this.listenersAny();
    if (catchAll.length > 0) for (const listener of [...catchAll]) handleOf(this).call(listener, this, args, args[0]);
    this.dispatch(args);
  }

  /**
   * Without middleware, calls the handlers at once. Socket.IO waits for a tick, but the link has done that.
   * @param {unknown[]} event
   */
  dispatch(event) {
    if (this.fns.length > 0) super.dispatch(event);
    else if (!this.connected || !this.emitUntyped(...event)) this.#reportUnheard(event[0]);
  }

  /** @param {unknown} name of an event that gets no listener of its own */
  #reportUnheard(name) {
    if (this.listenersAny().length > 0) return;
    this.#handle.reportDropped(this.connected ? "no_listener" : "socket_ended", name);
  }

  /**
   * Counts an event as unfinished while it is in the middleware of `socket.use`.
   * @param {unknown[]} event
   * @param {(error?: Error) => void} proceed
   */
  run(event, proceed) {
    const handle = handleOf(this);
    handle.eventsInMiddleware += 1;
    super.run(event, (/** @type {Error | undefined} */ error) => {
      handle.eventsInMiddleware -= 1;
      if (error) handle.reportDropped("rejected", event[0], error);
      else if (!this.connected || this.listenerCount(event[0]) === 0) this.#reportUnheard(event[0]);
      proceed(error);
    });
  }

  /** @param {Function} listener */
  onAnyOutgoing(listener) {
    this.conn.server.emit("outgoing_listener");
    return super.onAnyOutgoing(listener);
  }

  /** @param {Function} listener */
  prependAnyOutgoing(listener) {
    this.conn.server.emit("outgoing_listener");
    return super.prependAnyOutgoing(listener);
  }
}

Object.defineProperty(Socket.prototype, "direct", DIRECT_OF_SOCKET);

/**
 * @param {any} namespace
 * @param {unknown} client
 * @param {object} auth
 */
function createSocket(namespace, client, auth) {
  const handle = /** @type {SocketHandle} */ (handlesByAuth.get(auth));
  // A client can recover its socket before the node of its old connection has reported the end.
  const replaced = namespace.adapter.handles.get(handle.id);
  if (replaced) end(replaced, Cause.REPLACED, { reason: "transport close" });
  const socket = new Socket(handle, namespace, client, auth);
  const { issued, epoch, secure } = handle.connection.details;
  // With `skipMiddlewares`, Socket.IO would not call `run` for a recovered socket.
  socket.recovered = handle.recovered && handle.check !== "required";
  if (typeof epoch === "number") Object.assign(socket, { epoch });
  // Behind a trusted proxy, only the node knows the client's scheme.
  Object.assign(socket.handshake, { issued, time: String(new Date(issued)), secure: Boolean(secure) });
  handle.socket = socket;
  handle.findHandshakeChanges = watchHandshake(socket.handshake);
  handle.dispatcher.adoptions.replaceTimeout(handle);
  namespace.adapter.register(handle);
  return socket;
}

/** @param {SocketHandle} handle whose `connection` handlers have started */
async function followHandlers(handle) {
  // If this worker dies in the first run, the next worker must not drop the joins that are still missing.
  const isNoted = handle.origin !== Origin.TAKEN_OVER && handle.worker.options.handover === "seamless";
  const handlers = handle.phaseHandlers(HANDLER_WAIT_MS);
  handle.saveHandshake();
  if (handlers) {
    if (isNoted) handle.addNotes({ isConnecting: true });
    await handlers;
    handle.saveHandshake();
    if (isNoted) handle.addNotes({ isConnecting: undefined });
    handle.hasClearedNote = isNoted && !handle.hasEnded;
  }
  handle.findHandshakeChanges = undefined;
  if (handle.origin === Origin.NEW) return;
  // The verdict asks for the client's events. Many applications look something up before they call `socket.on`.
  const { socket } = handle;
  const isListening = () =>
    socket.listenersAny().length > 0 ||
    socket.eventNames().some((/** @type {string} */ name) => !RESERVED_EVENTS.has(name));
  for (let pause = 1; pause < LISTENER_WAIT_MS && !isListening(); pause *= 2)
    await delay(pause, undefined, { ref: false });
  handle.accept();
}

/** @param {any} namespace */
function hookNamespace(namespace) {
  const { _doConnect, run, emitReserved } = Object.getPrototypeOf(namespace);

  /** @type {(client: unknown, auth: object) => Socket} */
  namespace._createSocket = (client, auth) => createSocket(namespace, client, auth);

  /** @type {(socket: Socket, addToClient: (socket: Socket) => void) => void} */
  namespace._doConnect = (socket, addToClient) =>
    _doConnect.call(namespace, socket, () => socket._withNodeId(() => addToClient(socket)));

  /** @type {(socket: Socket, proceed: (error?: Error) => void) => void} */
  namespace.run = (socket, proceed) => {
    const handle = handleOf(socket);
    socket.recovered = handle.recovered;
    /** @param {Error | undefined} error */
    const decide = (error) => {
      if (!error && namespace._fns.length > 0) handle.saveHandshake();
      if (!error && !handle.hasEnded) socket._adoptId();
      handle.decide(error, proceed);
    };
    runFor(handle, () => run.call(namespace, socket, decide));
  };

  /** @type {(event: string, subject: object) => void} */
  namespace.emitReserved = (event, subject) => {
    const handle = Socket.findHandle(subject);
    if (!handle) return emitReserved.call(namespace, event, subject);
    handle.admit();
    if (event === "connection") handle.noteServed();
    try {
      for (const listener of namespace.rawListeners(event))
        handle.extendPhase(runFor(handle, () => handle.call(listener, namespace, [subject], CONNECT_EVENT)));
    } finally {
      if (event === "connection") followHandlers(handle);
    }
  };
}

module.exports = { SENDER, handleOf, hookNamespace };
