// The link's side of one socket: its verdict, the packets in both directions, its running handlers and its `data`.
"use strict";

const { isDeepStrictEqual } = require("node:util");
const { keepContext } = require("../link/async-context");
const { debug } = require("../debug");
const { CONNECT_EVENT, observeException, reportDropped } = require("./dropped-events");
const { PacketType } = require("./engine");
const { Run, runContext } = require("../calls/handler-runs");
const { Kind } = require("../calls/outbound");
const { Cause, Origin, Phase, end, enter, gate } = require("./life-cycle");
const { NO_ATTACHMENTS, encode, payloadBytes } = require("../link/payload");
const { PendingAcks } = require("./pending-acks");
const { SavedData, takeNotes } = require("../data/saved-data");
const { SessionCopy } = require("../data/session-copy");
const { applyChanges } = require("../data/session-values");
const { CacheLookup } = require("../data/shared-collections");
const { atMost } = require("../timers");

/** @typedef {{ volatile?: boolean, compress?: boolean, direct?: boolean, timeout?: number }} Flags */

/**
 * Converts a timeout as `setTimeout` does.
 * @param {number} timeout
 */
const wholeMilliseconds = (timeout) => (timeout >= 1 && timeout < 2 ** 31 ? Math.ceil(timeout) : 1);

/** @param {Flags} flags */
const flagBits = ({ volatile, compress, direct }) =>
  (volatile ? 1 : 0) | (compress === false ? 2 : 0) | (direct ? 16 : 0);

/**
 * @param {number} bits the flags of `emit` or `send`. Only "do not compress" leaves the delivery as it is
 * @param {number} ask
 */
const kindOfEmit = (bits, ask) => (ask === 0 && (bits & ~2) === 0 ? Kind.EFFECT : Kind.TRANSIENT);

/** @type {Record<string, number | undefined>} */
const KINDS = { join: Kind.EFFECT, set_session: Kind.EFFECT, leave: Kind.REMOVAL, disconnect: Kind.REMOVAL };

/** The flag of `send` for an emit of the middleware at a recovery. It also reaches a client that is then refused. */
const FROM_CHECK = 32;

class SocketHandle {
  /** @type {any} the application's socket, whose private methods have no types */
  socket;
  /** @type {number | undefined} of the end */
  cause;
  /** @type {(() => object | undefined) | undefined} the result of `watchHandshake`, until the `connection` handlers have returned */
  findHandshakeChanges;
  /** Whether its `connection` handlers have started here. */
  wasServed = false;
  /** Whether calls need the socket's name, because the node may have forgotten its number. */
  isStale = false;
  /** After the end: until when calls may reach the socket by its name, by `performance.now()`. */
  reachableUntil = 0;
  /** Whether a handover has interrupted its `connection` handlers, which the next worker runs again. */
  wasInterrupted = false;
  /** Whether the note `isConnecting` was removed before the end. The next worker then drops the writes of its run. */
  hasClearedNote = false;
  /** The async `connection` or `disconnect` handlers that have not returned. */
  runningPhaseHandlers = 0;
  eventsInMiddleware = 0;
  /** When the last event without an ack was read. Its handler may go on without a sign of that. */
  lastUnackedAt = -Infinity;
  #runningHandlers = 0;
  /** The link's last step with an oversized emit to this socket. An ack behind that emit would report a success. */
  #oversizedStep = -1;
  /** The running handlers that began before the worker was told to stop. */
  #earlyHandlers = 0;
  /** @type {Set<import("./pending-acks").PendingEvent> | undefined} the client's events among the running handlers */
  #runningEvents;
  /** @type {Promise<unknown>[] | undefined} */
  #phaseHandlers;
  #canRecover;
  /** Of the frames for `data`. Only a recovery needs them after a lost link, which closes the connection. */
  #dataKind;
  #pendingAcks = new PendingAcks();
  /** @type {((error?: Error) => void) | undefined} continues behind the middleware */
  #proceed;
  #data;
  #savedData;
  /** Whether the application has ever used `data`. Until then it cannot change. */
  #isDataUsed = false;
  /** Whether `data` has a collection whose saved form can lag. */
  hasCachedData = false;
  /** Since the last save. */
  #hasChangedRooms = false;
  /** Whether a join or a leave of this turn has left before the `data` that may belong to it. */
  #isAheadOfData = false;

  /**
   * @param {import("./dispatcher").Dispatcher} dispatcher
   * @param {import("./engine").Connection} connection
   * @param {import("../link/connect-frame").Connect} connect
   */
  constructor(dispatcher, connection, connect) {
    const { number, id, namespace, auth, rooms, data, session } = connect;
    this.check = connect.check;
    this.origin = connect.origin;
    this.phase = this.origin === Origin.NEW || this.check ? Phase.ADMITTING : Phase.RESUMING;
    this.dispatcher = dispatcher;
    this.worker = dispatcher.worker;
    this.link = dispatcher.link;
    this.connection = connection;
    this.number = number;
    this.id = id;
    this.namespace = namespace;
    this.claim = connect.claim;
    this.hasRecovery = connect.hasRecovery;
    this.recovered = connect.recovered;
    this.initialRooms = rooms;
    this.session = new SessionCopy(session);
    this.#data = data ?? {};
    const notes = takeNotes(data);
    const mayReturn = connect.hasRecovery || dispatcher.hasRecovery || this.worker.options.handover === "seamless";
    this.#savedData = new SavedData(this.#data, dispatcher, notes?.types, mayReturn);
    // The changes of the handshake are dropped, because the middleware of this worker makes its own.
    if (notes) this.#savedData.addNotes({ connection: notes.connection });
    this.#canRecover = Boolean(auth?.pid);
    this.#dataKind = connect.hasRecovery && this.worker.options.handover === "reconnect" ? Kind.EFFECT : Kind.TRANSIENT;
    dispatcher.handles.set(number, this);
    connection.handles.add(this);
    // The node's copy must lose the note of the previous worker.
    if (notes?.isConnecting) this.addNotes({ isConnecting: undefined });
  }

  get hasVerdict() {
    return this.phase >= Phase.ACCEPTED;
  }

  get hasEnded() {
    return this.phase >= Phase.ENDING;
  }

  get isInRecoveryCheck() {
    return this.phase === Phase.ADMITTING && this.origin === Origin.RECOVERED;
  }

  /** Whether a stopped worker has handed the socket over, and its number is still valid. */
  get isLingering() {
    return this.cause === Cause.HANDED_OVER && this.link.isLingering && this.link.isOpen;
  }

  /** After the end: the application's new socket with the same id, if the client has returned to this worker. */
  get successor() {
    const socket = this.socket.adapter.handles.get(this.id)?.socket;
    return socket !== this.socket && socket?.connected ? socket : undefined;
  }

  /** @param {import("../link/frames").SocketCall} call that is sent unless the socket has ended */
  send(...call) {
    if (!this.hasEnded) this.sendByName(...call);
  }

  /** @param {import("../link/frames").SocketCall} call that has passed the gate, so it is also sent after the end */
  sendByName(...[kind, ...fields]) {
    this.#write(JSON.stringify([kind, this.number, ...fields]), NO_ATTACHMENTS, KINDS[kind]);
  }

  /**
   * @param {string} frame with the number of this socket
   * @param {readonly Buffer[]} attachments
   * @param {number} [kind]
   * @returns {boolean} false if the frame was dropped
   */
  #write(frame, attachments, kind = Kind.TRANSIENT) {
    const isConnected = this.wasServed || this.phase === Phase.OPEN || this.phase === Phase.RESUMING;
    if (kind === Kind.TRANSIENT || (kind === Kind.EFFECT && !isConnected))
      return this.link.write(frame, attachments) > 0;
    return this.worker.outbound.send(frame, attachments, kind, this);
  }

  /**
   * Tells the node the result of the middleware. A new socket proceeds when the cluster has connected it.
   * @param {Error | undefined} error
   * @param {(error?: Error) => void} proceed
   */
  decide(error, proceed) {
    this.link.noteProgress();
    if (error) this.refuse(error);
    else if (this.origin !== Origin.NEW && this.connection.readyState !== "open") this.reconnect();
    if (this.hasEnded) return proceed(error ?? new Error("the socket has ended"));
    if (this.origin !== Origin.NEW) return proceed();
    this.#proceed = keepContext(proceed);
    // At `accept`, the node proposes the socket together with its data.
    if (this.#isDataUsed) this.saveData();
    this.accept();
  }

  /** Lets the missed packets go. The `connection` handlers may need the client, so this comes before them. */
  admit() {
    if (!this.isInRecoveryCheck) return;
    // From `admit` on, other workers can fetch the socket.
    this.saveData();
    this.send("admit");
    enter(this, Phase.RESUMING);
  }

  accept() {
    if (this.hasVerdict) return;
    this.send("accept");
    this.dispatcher.adoptions.end(this);
    if (this.origin === Origin.NEW) enter(this, Phase.ACCEPTED);
    else this.open();
  }

  open() {
    enter(this, Phase.OPEN);
    this.session.expectReports();
    this.#proceed?.();
    this.#proceed = undefined;
  }

  /** @param {{ message?: string, data?: unknown }} error */
  refuse({ message = "", data }) {
    this.dispatcher.adoptions.noteLogin(this);
    // The credentials are as old as the connection. After a refusal, the client would never present new ones.
    const wasConnected = this.origin === Origin.UNSERVED || this.origin === Origin.TAKEN_OVER;
    if (wasConnected && !this.hasVerdict) this.reconnect();
    else end(this, Cause.REFUSED, { refusal: { message: String(message), data } });
  }

  /** Closes the connection, so that the client connects again. A refusal would make it give up. */
  reconnect() {
    this.connection.close();
    if (this.origin !== Origin.NEW) this.accept();
    end(this, Cause.DISCONNECTED);
  }

  /** @param {unknown} result of a `connection` or `disconnect` handler */
  extendPhase(result) {
    if (!(result instanceof Promise)) return;
    this.runningPhaseHandlers += 1;
    // `finally` leaves a rejection unhandled, as it is without this package.
    (this.#phaseHandlers ??= []).push(new Promise((done) => result.finally(() => done(--this.runningPhaseHandlers))));
  }

  /** @param {number} timeoutMs how long to wait for the handlers of `extendPhase`, if there are any */
  phaseHandlers(timeoutMs) {
    const handlers = this.#phaseHandlers?.splice(0);
    return handlers?.length ? atMost(timeoutMs, Promise.all(handlers)) : undefined;
  }

  /** Called at `connection`. The note lets the next worker tell a handover from a recovery. */
  noteServed() {
    this.wasServed = true;
    this.dispatcher.adoptions.noteLogin(this);
    this.connection.backpressure?.watch(this);
    if (this.#canRecover) this.addNotes({ connection: this.connection.id });
  }

  /** Lets `fetchSockets()` in other workers show what the application has written into `socket.handshake`. */
  saveHandshake() {
    const handshake = this.hasEnded ? undefined : this.findHandshakeChanges?.();
    if (handshake) this.addNotes({ handshake });
  }

  /** @param {import("../data/saved-data").Notes} notes */
  addNotes(notes) {
    this.#savedData.addNotes(notes);
    this.dispatcher.touched.add(this);
    this.link.scheduleFlush();
  }

  /**
   * @param {unknown[]} received
   * @param {number} ack
   */
  receive(received, ack) {
    const args = this.worker.revive(PacketType.EVENT, received);
    if (!args) return this.connection.close();
    // The node does not hold events back for ever while a middleware of the engine hangs.
    if (!this.socket) {
      this.reportDropped("socket_ended", args[0]);
      return this.reconnect();
    }
    if (ack === 0) this.lastUnackedAt = this.dispatcher.lastUnackedAt = this.link.readAt;
    if (ack !== 0 && (this.socket.listenerCount(args[0]) > 0 || this.socket.listenersAny().length > 0)) {
      this.#pendingAcks.add(ack, this.link.readAt, args[0]);
    }
    this.touch();
    if (debug.enabled) debug("got event %j from %s", args, this.id);
    this.socket.onevent({ type: PacketType.EVENT, nsp: this.namespace, data: args, id: ack === 0 ? undefined : ack });
  }

  /**
   * Sends a packet of the socket. The node itself writes CONNECT and CONNECT_ERROR.
   * @param {import("./engine").Packet} packet
   * @param {Flags} flags
   */
  write(packet, flags) {
    if (packet.type === PacketType.DISCONNECT) return this.disconnect(false);
    if (packet.type !== PacketType.EVENT && packet.type !== PacketType.ACK) return;
    if (gate(this.worker, packet.id === undefined ? "emit" : "ask", this) === "drop") return;
    if (this.hasEnded && !this.isLingering) return this.#emitByName(packet, flags);
    const { connection, link } = this;
    // Socket.IO drops a volatile packet while it is writing the previous packet.
    if (flags.volatile && connection.writtenAt === link.step) return;
    this.touch();
    const payload = encode(packet.data);
    const { json, attachments } = payload;
    connection.noteWrite(this, payloadBytes(payload));
    if (debug.enabled) debug("sending %s %s to %s", packet.type === PacketType.ACK ? "ack" : "event", json, this.id);
    const fields = `${this.number},${json},${attachments.length}`;
    if (packet.type === PacketType.ACK) {
      this.#pendingAcks.delete(packet.id);
      if (this.#oversizedStep !== link.step) link.write(`["ack",${fields},${packet.id}]`, attachments);
      link.noteProgress();
    } else {
      const timeout = flags.timeout === undefined ? 0 : wholeMilliseconds(flags.timeout);
      const ask = this.#ask(packet.id, flags);
      const bits = flagBits(flags) | (this.isInRecoveryCheck ? FROM_CHECK : 0);
      const { oversizedFrames } = link;
      const isWritten = this.#write(`["send",${fields},${bits},${ask},${timeout}]`, attachments, kindOfEmit(bits, ask));
      if (!isWritten) this.dispatcher.questions.end(ask, false);
      if (link.oversizedFrames > oversizedFrames) this.#oversizedStep = link.step;
    }
    if (connection.isWatched) connection.notifyPacket({ ...packet, nsp: this.namespace }, flags);
  }

  /** @type {(packet: import("./engine").Packet, flags: Flags) => void} */
  #emitByName({ data }, flags) {
    const { json, attachments } = encode(data);
    const bits = flagBits(flags);
    const fields = `${json},${attachments.length},${bits},0,0]`;
    if (kindOfEmit(bits, 0) === Kind.EFFECT)
      return void this.#write(`["send",${this.number},${fields}`, attachments, Kind.EFFECT);
    // A name needs a sequence number. So volatile and direct emits go to the socket's room, without its guests.
    const target = JSON.stringify(["emit", this.namespace, [this.id], [`flotilla:room:${this.id}`]]).slice(0, -1);
    this.worker.link?.write(`${target},${fields}`, attachments);
  }

  /**
   * @param {number | undefined} id Socket.IO's number for the ack
   * @param {Flags} flags
   */
  #ask(id, { timeout }) {
    if (id === undefined) return 0;
    return this.dispatcher.questions.ask(
      {
        answer: (received) => {
          const data = this.worker.revive(PacketType.ACK, received);
          if (data) this.socket._onpacket({ type: PacketType.ACK, id, data });
          else this.connection.close();
        },
        // Without a timeout, Socket.IO would keep the callback of an ack that the node has given up.
        end: () => timeout === undefined && this.socket.acks.delete(id),
      },
      timeout,
    );
  }

  /**
   * Whether a handover should wait for this socket.
   * @param {number} since the time before which an unanswered event counts as ignored
   */
  isBusy(since) {
    if (this.connection.heldFrames?.isHolding) return true;
    return this.#runningHandlers > 0 || this.eventsInMiddleware > 0 || this.#pendingAcks.hasAnySince(since);
  }

  /**
   * Like `isBusy`, but only for the events from before the worker was told to stop.
   * @param {number} since
   */
  hasEarlyWork(since) {
    return this.#earlyHandlers > 0 || this.#pendingAcks.hasAnyBetween(since, this.dispatcher.stoppedAt);
  }

  /**
   * The names of the events whose handlers have not finished, by whether their client waits for an ack.
   * @param {number} since the time before which an unanswered event counts only if its handler's promise is pending
   * @param {number} until
   */
  unfinishedEvents(since, until) {
    const running = [...(this.#runningEvents ?? [])]
      .filter(({ time }) => time <= until)
      .map(({ name }) => String(name));
    const withAck = this.#pendingAcks
      .events()
      .filter(({ name, time }) => time <= until && (time >= since || running.includes(String(name))))
      .map(({ name }) => String(name));
    return { withAck, withoutAck: running.filter((name) => !withAck.includes(name)) };
  }

  /**
   * @param {import("./dropped-events").Cause} cause
   * @param {unknown} event
   * @param {unknown} [error]
   */
  reportDropped(cause, event, error) {
    reportDropped(this.dispatcher, this.number, cause, event, error);
  }

  /**
   * Calls a handler. If it returns a promise, a handover waits for it. Its errors go on as without this package.
   * @param {Function} handler
   * @param {unknown} self
   * @param {unknown[]} args
   * @param {unknown} [event] the name of the client's event, or `CONNECT_EVENT`
   */
  call(handler, self, args, event) {
    let result;
    let hasReturned = false;
    const mayRepeat = this.link.isImmediate && event !== undefined && event !== CONNECT_EVENT;
    const run = mayRepeat ? new Run(!this.connection.details.remote) : undefined;
    try {
      result = run ? runContext.run(run, Reflect.apply, handler, self, args) : handler.apply(self, args);
      hasReturned = true;
    } finally {
      if (!hasReturned && event !== undefined)
        observeException((error) => this.reportDropped("handler_failed", event, error));
    }
    return result instanceof Promise ? this.#follow(result, event, run) : result;
  }

  /**
   * @param {Promise<unknown>} result of a handler
   * @param {unknown} event
   * @param {Run} [run]
   */
  #follow(result, event, run) {
    if (run) this.worker.outbound.follow(Object.assign(run, { isRunning: true }));
    const early = this.dispatcher.stoppedAt === 0 ? 1 : 0;
    const running = { name: event, time: this.link.readAt };
    if (event !== undefined && event !== CONNECT_EVENT) (this.#runningEvents ??= new Set()).add(running);
    this.#earlyHandlers += early;
    this.#runningHandlers += 1;
    this.dispatcher.runningHandlers += 1;
    /** @param {unknown} [value] */
    const finish = (value) => {
      if (run) run.isRunning = false;
      this.#runningEvents?.delete(running);
      this.#earlyHandlers -= early;
      this.#runningHandlers -= 1;
      this.dispatcher.runningHandlers -= 1;
      this.touch();
      this.link.noteProgress();
      return value;
    };
    return result.then(finish, (error) => {
      finish();
      if (event !== undefined) this.reportDropped("handler_failed", event, error);
      throw error;
    });
  }

  /** @param {import("../data/session-values").Changes} changes */
  setSession(changes) {
    const { values } = this.session;
    const isChange = () => !isDeepStrictEqual(values, applyChanges(values, changes));
    const isDropped = gate(this.worker, "session", this, isChange) === "drop";
    if (!isDropped || this.hasEnded) this.session.write(changes);
    if (!isDropped) this.sendByName("set_session", changes.set, changes.remove);
  }

  get data() {
    this.#useData();
    return this.#data;
  }

  set data(data) {
    this.#useData();
    this.#data = data;
  }

  #useData() {
    if (!this.#isDataUsed && !this.hasEnded) this.dispatcher.dataUsers.add(this);
    this.#isDataUsed = true;
    this.touch();
  }

  /** Notes that `data` may have changed. */
  touch() {
    if (!this.#isDataUsed) return;
    this.dispatcher.touched.add(this);
    this.link.scheduleFlush();
  }

  /** The cluster stores `data` together with a join or leave, so that save must be exact. */
  noteRoomChange() {
    this.#hasChangedRooms = true;
    if (this.hasCachedData) this.touch();
  }

  /** Sends a join or a leave immediately. The rooms of a new socket take effect with its connect anyway. */
  writeRoomChange() {
    if (this.phase === Phase.ADMITTING || this.link.isImmediate) return;
    this.dispatcher.writeRoomChange();
    if (!this.claim) return;
    this.#hasChangedRooms = this.#isAheadOfData = true;
    this.touch();
  }

  /**
   * Saves `data` after a message. Shared collections may lag until the next sweep.
   * @param {import("../data/shared-collections").Pass} pass
   */
  saveTouchedData(pass) {
    this.#save(this.#hasChangedRooms ? pass : undefined);
  }

  /** @param {import("../data/shared-collections").Pass} [pass] */
  saveData(pass = Symbol()) {
    this.#save(pass);
  }

  /** @param {import("../data/shared-collections").Pass | undefined} pass */
  #save(pass) {
    if (this.hasEnded) return;
    const { lagging, sharedCollections } = this.dispatcher;
    const cache = new CacheLookup(sharedCollections, this.number, pass);
    const json = this.#savedData.update(this.#data, cache);
    const isAheadOfData = this.#isAheadOfData;
    this.#hasChangedRooms = this.#isAheadOfData = false;
    this.hasCachedData = cache.hasCached || this.#savedData.isOversized;
    if (cache.isLagging) lagging.add(this);
    if (!json) return;
    this.#write(`["data",${this.number},${json}]`, NO_ATTACHMENTS, this.#dataKind);
    if (this.#savedData.isOutdated) this.#write(`["data_unsaved",${this.number}]`, NO_ATTACHMENTS, this.#dataKind);
    // A join without rooms makes the node replicate the data as it does a join.
    if (isAheadOfData) this.send("join", []);
  }

  /** For the fetch of another worker. */
  fullData() {
    return this.#savedData.fullText(this.#data);
  }

  /** @param {boolean} close whether the connection ends, too */
  disconnect(close) {
    this.send("disconnect", close);
    for (const handle of close ? this.connection.handles : [this]) end(handle, Cause.DISCONNECTED);
  }

  /** A step of `end`. */
  unregister() {
    this.dispatcher.adoptions.end(this);
    this.dispatcher.handles.delete(this.number);
    this.dispatcher.dataUsers.delete(this);
    this.connection.handles.delete(this);
    this.connection.backpressure?.remove(this);
    if (this.socket && !this.socket.connected) this.socket.adapter.removeUnconnected(this);
    this.#proceed?.(new Error("the socket has ended"));
  }
}

exports.SocketHandle = SocketHandle;
exports.flagBits = flagBits;
exports.kindOfEmit = kindOfEmit;
exports.wholeMilliseconds = wholeMilliseconds;
