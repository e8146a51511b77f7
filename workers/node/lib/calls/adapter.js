// The adapter of a namespace: keeps the rooms of this worker's sockets, and sends everything else to the cluster.
"use strict";

const { Adapter } = require("socket.io-adapter");
const { debug } = require("../debug");
const { PacketType } = require("../sockets/engine");
const { flagBits, kindOfEmit, wholeMilliseconds } = require("../sockets/handle");
const { Kind } = require("./outbound");
const { behindGate, gate, isOverdue } = require("../sockets/life-cycle");
const { readMembers } = require("./members");
const { NO_ATTACHMENTS, encode, payloadBytes } = require("../link/payload");
const { compareByName, prepareForRooms } = require("./room-index");
const { roomName, roomNames, splitNames } = require("./rooms");
const { takeNotes } = require("../data/saved-data");
const { filterOwnSockets, sessionsByHandshake } = require("../data/session-api");
const { SENDER, handleOf, hookNamespace } = require("../sockets/socket");
const { printNotice } = require("../warnings");

/** @import { Packet } from "../sockets/engine" */
/** @import { SocketHandle } from "../sockets/handle" */
/** @import { Question } from "./questions" */
/** @typedef {import("socket.io-adapter").BroadcastOptions & { flags?: { session?: object } }} BroadcastOptions */

/** The flag of the frame `emit` that limits it to the sockets of this worker. */
const OWN_SOCKETS = 4;

const SHUTDOWN_DISCONNECT =
  "this worker is stopping, so disconnectSockets() without a room or a filter reaches only its own remaining sockets. " +
  "@flotilla/socket.io/emitter reaches the clients of all workers";

let hasNotedShutdownDisconnect = false;

/** @param {any} details a row of the frame `sockets` */
function remoteDetails(details) {
  // Another worker library can pass on notes that a client has put into `socket.data`.
  for (const [key, value] of Object.entries(takeNotes(details.data)?.handshake ?? {}))
    if (key !== "__proto__") details.handshake[key] = value;
  sessionsByHandshake.set(details.handshake, details.session ?? {});
  return details;
}

class ClusterAdapter extends Adapter {
  /** @type {Map<string, SocketHandle>} by socket id, including the sockets in the middleware */
  handles = new Map();
  #worker;
  /** The joins and leaves of one call for a selection share one write. */
  #isChangingSelection = false;
  /** Of the last broadcast. */
  #lastTarget = "";
  #lastStep = -1;

  /**
   * @param {any} namespace
   * @param {import("../worker").Worker} worker
   */
  constructor(namespace, worker) {
    super(namespace);
    this.#worker = worker;
    compareByName(this.rooms);
    hookNamespace(namespace);
    worker.serverEvents.tolerateOutages(namespace);
    filterOwnSockets(this, (socket) => handleOf(socket).session.values);
  }

  async serverCount() {
    return this.#worker.workerCount;
  }

  /** @param {SocketHandle} handle */
  register(handle) {
    this.handles.set(handle.id, handle);
    if (handle.initialRooms.length > 0) this.mirrorRooms(handle.id, handle.initialRooms);
  }

  /**
   * Socket.IO cleans up after such a socket only when its middleware calls `next`, which may never happen.
   * @param {SocketHandle} handle that has ended
   */
  removeUnconnected(handle) {
    const { id, socket } = handle;
    if (this.handles.get(id) !== handle) return;
    this.delAll(id);
    socket.join = () => {};
    this.nsp._preConnectSockets?.delete(id);
  }

  /**
   * Applies a change that the cluster has made.
   * @param {string} id
   * @param {string} room
   * @param {boolean} isMember
   */
  mirrorRoom(id, room, isMember) {
    if (isMember) this.#index(id, new Set([room]));
    else super.del(id, room);
  }

  /**
   * @param {string} id
   * @param {string[]} rooms
   */
  mirrorRooms(id, rooms) {
    const all = new Set([id, ...rooms]);
    for (const room of this.sids.get(id) ?? []) if (!all.has(roomName(room))) super.del(id, room);
    this.#index(id, all);
  }

  /**
   * @param {string} id
   * @param {Set<string>} rooms
   */
  #index(id, rooms) {
    this.#roomsOf(id, rooms);
    super.addAll(id, rooms);
  }

  /**
   * @param {string} id
   * @param {Iterable<unknown>} rooms which the caller will add or look up
   */
  #roomsOf(id, rooms) {
    const present = this.sids.get(id) ?? new Set();
    this.sids.set(id, present);
    prepareForRooms(present, rooms);
    return present;
  }

  /** @type {Adapter["addAll"]} */
  addAll(id, rooms) {
    const names = roomNames(rooms).filter((room) => room !== id);
    if (names.length === 0) return this.#index(id, rooms);
    const isPresent = (/** @type {string} */ room) => this.#roomsOf(id, [room]).has(room);
    if (this.#dropsChange("join", id, () => !names.every(isPresent))) {
      if (this.sids.has(id)) this.#index(id, new Set([...rooms].filter(isPresent)));
      return;
    }
    this.#roomsOf(id, rooms);
    this.#sendChange(id, "join", names);
    super.addAll(id, rooms);
  }

  /** @type {Adapter["del"]} */
  del(id, room) {
    const name = roomName(room);
    // The cluster keeps this room. Applications leave it so that `adapter.rooms` lists only their own rooms.
    if (name === id) return super.del(id, id);
    if (this.#dropsChange("leave", id, () => Boolean(this.sids.get(id)?.has(name)))) return;
    this.#sendChange(id, "leave", [name]);
    super.del(id, this.sids.get(id)?.has(room) ? room : name);
  }

  /** @type {(effect: "join" | "leave", id: string, isChange: () => boolean) => boolean} */
  #dropsChange(effect, id, isChange) {
    // While `disconnecting` runs, a change applies only to this worker's copy of the rooms.
    const handle = this.handles.get(id)?.hasEnded ? undefined : this.handles.get(id);
    return gate(this.#worker, effect, handle, handle && isChange) === "drop";
  }

  /**
   * @param {string} id
   * @param {"join" | "leave"} kind
   * @param {string[]} names
   */
  #sendChange(id, kind, names) {
    const handle = this.handles.get(id);
    for (const part of splitNames(names)) handle?.send(kind, part);
    handle?.noteRoomChange();
    if (!this.#isChangingSelection) handle?.writeRoomChange();
    this.#worker.roomChanges.lastNamespace = this.nsp.name;
  }

  /** @type {Adapter["delAll"]} */
  delAll(id) {
    const handle = this.handles.get(id);
    // A socket that ends keeps its rooms in the cluster, for a recovery. Otherwise this is `socket.leaveAll()`.
    if (!handle || handle.hasEnded || handle.connection.readyState !== "open") this.handles.delete(id);
    else {
      const names = roomNames(this.sids.get(id)).filter((room) => room !== id);
      if (this.#dropsChange("leave", id, () => names.length > 0)) return;
      this.#sendChange(id, "leave", names);
    }
    super.delAll(id);
  }

  /**
   * @param {BroadcastOptions} options
   * @returns {any[]} the matching sockets of this worker
   */
  #ownSockets(options) {
    /** @type {unknown[]} */
    const sockets = [];
    this["apply"](options, (/** @type {unknown} */ socket) => sockets.push(socket));
    return sockets;
  }

  /**
   * @param {string} kind
   * @param {BroadcastOptions} options
   * @returns {string} a frame up to the end of its target
   */
  #target(kind, options) {
    const fields = [kind, this.nsp.name, roomNames(options.rooms), roomNames(options.except)];
    const filter = options.flags?.session;
    return JSON.stringify(filter ? ["where", filter, ...fields] : fields).slice(0, -1);
  }

  /**
   * @param {BroadcastOptions} options
   * @returns {SocketHandle[] | undefined} nothing if the emit is for the whole cluster
   */
  #localRecipients(options) {
    return options.flags?.local ? this.#ownSockets(options).map(handleOf) : undefined;
  }

  /**
   * @param {string} target
   * @param {Packet} packet
   * @param {BroadcastOptions} options
   * @param {SocketHandle[] | undefined} own the recipients, if the emit is only for sockets of this worker
   * @param {Question} [question] gets the acks
   */
  #emit(target, packet, options, own, question) {
    const { flags = {} } = options;
    const { engine, link, questions } = this.#worker;
    const payload = encode(packet.data);
    const { json, attachments } = payload;
    if (debug.enabled) debug("broadcasting event %s to %s]", json, target);
    const timeout = question ? wholeMilliseconds(flags.timeout ?? 1) : 0;
    const bits = flagBits(flags) | (own ? OWN_SOCKETS : 0);
    const ask = question && (link || !own) ? questions.ask(question, timeout) : 0;
    const frame = `${target},${json},${attachments.length},${bits},${ask},${timeout}]`;
    if (!own) this.#worker.calls.send(frame, attachments, kindOfEmit(bits, ask));
    else if (link) link.write(frame, attachments);
    // The sockets of this worker end with its link, so their packets do not wait for the next one.
    else question?.end?.(false);
    // Unless the application observes its sockets, a broadcast costs the worker nothing for each recipient.
    if (!this.#worker.hasOutgoingListeners && engine.measuredCount === 0) return;
    packet.nsp = this.nsp.name;
    for (const socket of own?.map((handle) => handle.socket) ?? this.#ownSockets(options)) {
      socket.notifyOutgoingListeners(packet);
      socket.conn.notifyPacket(packet, flags);
      const { backpressure } = socket.conn;
      if (backpressure?.isMeasured) backpressure.noteWrite(handleOf(socket), payloadBytes(payload));
    }
  }

  /** @type {Adapter["broadcast"]} */
  broadcast(packet, options) {
    /** @type {SocketHandle | undefined} */
    const sender = /** @type {any} */ (options.flags)?.[SENDER];
    if (sender?.isLingering && isOverdue(this.#worker) && gate(this.#worker, "emit", sender) === "drop") return;
    if (sender) options = { ...options, rooms: new Set([sender.id]) };
    if (packet.id === undefined && !sender?.isInRecoveryCheck) return this.emitToClients(packet, options);
    // With `connectionStateRecovery`, `socket.emit` comes here, also when it wants an ack.
    const handle = this.handles.get([...options.rooms][0]);
    handle?.socket.notifyOutgoingListeners(packet);
    handle?.write(packet, options.flags ?? {});
  }

  /**
   * @param {Packet} packet
   * @param {BroadcastOptions} options
   */
  emitToClients(packet, options, own = this.#localRecipients(options)) {
    if (own?.length === 0 || gate(this.#worker, "emit") === "drop") return;
    const target = this.#target("emit", options);
    const { link } = this.#worker;
    const step = link?.step;
    // Socket.IO drops a volatile packet while it is writing the previous packet.
    const isBusy = link ? step === this.#lastStep && target === this.#lastTarget : !this.#worker.jobCalls.isSending;
    if (options.flags?.volatile && isBusy) return;
    this.#lastTarget = target;
    this.#lastStep = step ?? -1;
    this.#emit(target, packet, options, own);
  }

  /** @type {Adapter["broadcastWithAck"]} */
  broadcastWithAck(packet, options, reportClients, ack) {
    const servers = this.#worker.workerCount;
    // Socket.IO expects one report for each server. Without them it reports a timeout, with the answers so far.
    const report = (/** @type {number} */ answers) => {
      for (let i = 0; i < servers; i++) reportClients(i === 0 ? answers : 0);
    };
    this.askClients(packet, options, report, ack);
  }

  /**
   * @param {Packet} packet
   * @param {BroadcastOptions} options
   * @param {(answers: number) => void} complete called if all clients have answered in time
   * @param {(value: unknown) => void} ack
   */
  askClients(packet, options, complete, ack, own = this.#localRecipients(options)) {
    let answers = 0;
    /** @param {unknown[]} received */
    const answer = (received) => {
      const args = this.#worker.revive(PacketType.ACK, received);
      answers += 1;
      // Socket.IO reports a timeout for an ack that the decoder rejects.
      if (args) ack(args[0]);
    };
    const end = (/** @type {boolean} */ isComplete) => {
      if (isComplete) complete(answers);
    };
    if (own?.length === 0 || gate(this.#worker, "ask") === "drop") return end(true);
    this.#emit(this.#target("emit", options), packet, options, own, { answer, end });
  }

  /** The namespace lists released sockets until the last handler has ended, but other workers already serve them. */
  get #hasReleasedAtStop() {
    const { dispatcher, isExiting, isStopped } = this.#worker;
    return (isExiting || isStopped) && Boolean(dispatcher?.hasReleased);
  }

  /** @type {Adapter["fetchSockets"]} */
  async fetchSockets(options) {
    if (options.flags?.local) return this.#hasReleasedAtStop ? [] : super.fetchSockets(options);
    const { fetches, isStopped, link } = this.#worker;
    // An application may ask in its own shutdown code, when no node will answer any more.
    const rows =
      isStopped && !link ? undefined : await fetches.fetch(this.#target("fetch", options), options.flags?.timeout);
    // The cluster knows a recovered socket before its middleware has run. Socket.IO does not list it yet.
    const admitted = rows?.filter(({ id }) => !this.handles.get(id)?.isInRecoveryCheck);
    if (admitted) return admitted.map((row) => this.nsp.sockets.get(row.id) ?? remoteDetails(row));
    this.#worker.warnOfLostCall();
    return super.fetchSockets(options);
  }

  /**
   * @param {Set<string>} rooms
   * @param {number} [timeoutMs]
   */
  readMembers(rooms, timeoutMs) {
    return readMembers(this.#worker, this.nsp.name, rooms, timeoutMs);
  }

  /** @param {Set<string>} rooms */
  async sockets(rooms) {
    return new Set((await this.fetchSockets({ rooms })).map(({ id }) => id));
  }

  /** As in the Redis adapter, the ids of the sockets are rooms too. */
  async allRooms() {
    const sockets = await this.fetchSockets({ rooms: new Set() });
    return new Set(sockets.flatMap(({ rooms }) => roomNames(rooms)));
  }

  /** @type {Adapter["addSockets"]} */
  addSockets(options, rooms) {
    this.#worker.roomChanges.lastNamespace = this.nsp.name;
    this.#change("sockets_join", options, roomNames(rooms), () => super.addSockets(options, rooms));
  }

  /** @type {Adapter["delSockets"]} */
  delSockets(options, rooms) {
    // Only members can leave, so the other sockets of the namespace need no visit.
    const members = options.rooms.size > 0 ? options : { ...options, rooms: new Set(rooms) };
    this.#worker.roomChanges.lastNamespace = this.nsp.name;
    this.#change("sockets_leave", options, roomNames(rooms), () => super.delSockets(members, rooms));
  }

  /**
   * Whether a `socketsJoin` or `socketsLeave` changes a socket, or `undefined` if it does not select that socket.
   * @param {SocketHandle} handle
   * @param {BroadcastOptions} options
   * @param {string[]} rooms
   * @param {boolean} isJoin
   */
  #changes(handle, options, rooms, isJoin) {
    if (this.handles.get(handle.id) !== handle) return undefined;
    const isMember = (/** @type {string} */ name) => name === handle.id || handle.socket.rooms.has(name);
    const isTarget = options.rooms.size === 0 || roomNames(options.rooms).some(isMember);
    if (!isTarget || roomNames(options.except).some(isMember)) return undefined;
    return rooms.some((name) => isMember(name) !== isJoin);
  }

  /**
   * Shutdown code disconnects all sockets, and means those of its process. A client would not reconnect after that.
   * @type {(options: BroadcastOptions, close: boolean) => void}
   */
  disconnectSockets(options, close) {
    const { isExiting, isStopped } = this.#worker;
    const { rooms, flags } = options;
    const isShutdownCall = (isExiting || isStopped) && rooms.size === 0 && !flags?.session;
    if (!isShutdownCall && !flags?.local) return this.disconnectTarget(options, close);
    if (!flags?.local && !hasNotedShutdownDisconnect) {
      hasNotedShutdownDisconnect = true;
      printNotice(SHUTDOWN_DISCONNECT);
    }
    if (!this.#hasReleasedAtStop) this.disconnectTarget({ ...options, flags: { ...flags, local: true } }, close);
  }

  /** @type {Adapter["disconnectSockets"]} */
  disconnectTarget(options, close) {
    this.#change("sockets_disconnect", options, Boolean(close), () => super.disconnectSockets(options, close));
  }

  /**
   * @param {string} kind
   * @param {BroadcastOptions} options
   * @param {string[] | boolean} argument the rooms, or whether a disconnect closes the connection
   * @param {() => void} changeOwnSockets
   */
  #change(kind, options, argument, changeOwnSockets) {
    const isJoin = kind === "sockets_join";
    const decision = Array.isArray(argument)
      ? gate(this.#worker, isJoin ? "join" : "leave", undefined, (it) => this.#changes(it, options, argument, isJoin))
      : gate(this.#worker, "disconnect");
    if (decision === "drop") return;
    const { local, session } = options.flags ?? {};
    // This worker's copy of a session can be old, so the cluster alone applies a filter.
    this.#isChangingSelection = true;
    try {
      if (local || !session) behindGate(changeOwnSockets);
    } finally {
      this.#isChangingSelection = false;
    }
    if (!local) {
      const frame = `${this.#target(kind, options)},${JSON.stringify(argument)}]`;
      this.#worker.calls.send(frame, NO_ATTACHMENTS, isJoin ? Kind.EFFECT : Kind.REMOVAL);
    }
    if (Array.isArray(argument)) this.#worker.dispatcher?.writeRoomChange();
  }

  /** @type {Adapter["serverSideEmit"]} */
  serverSideEmit(args) {
    const callback = typeof args.at(-1) === "function" ? args.pop() : undefined;
    if (callback || gate(this.#worker, "server event") !== "drop")
      this.#worker.serverEvents.emit(this.nsp.name, args, callback);
  }
}

module.exports = { ClusterAdapter };
