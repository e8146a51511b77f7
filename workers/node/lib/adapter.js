// The adapter of a namespace: keeps the rooms of this worker's sockets, and sends everything else to the cluster.
"use strict";

const { Adapter } = require("socket.io-adapter");
const { debug } = require("./debug");
const { flagBits, wholeMilliseconds } = require("./handle");
const { readMembers } = require("./members");
const { encode } = require("./payload");
const { exceededLimit, roomNames } = require("./rooms");
const { takeNotes } = require("./saved-data");
const { filterOwnSockets, sessionsByHandshake } = require("./session-api");
const { handleOf, hookNamespace } = require("./socket");
const { warnOnce } = require("./warnings");

/** @import { Packet } from "./engine" */
/** @import { SocketHandle } from "./handle" */
/** @typedef {import("socket.io-adapter").BroadcastOptions & { flags?: { session?: object } }} BroadcastOptions */

/** @param {any} details a row of the frame `sockets` */
function remoteDetails(details) {
  Object.assign(details.handshake, takeNotes(details.data)?.handshake);
  sessionsByHandshake.set(details.handshake, details.session ?? {});
  return details;
}

class ClusterAdapter extends Adapter {
  /** @type {Map<string, SocketHandle>} by socket id, including the sockets in the middleware */
  handles = new Map();
  #worker;
  #lastBroadcast = { target: "", step: -1 };

  /**
   * @param {any} namespace
   * @param {import("./worker").Worker} worker
   */
  constructor(namespace, worker) {
    super(namespace);
    this.#worker = worker;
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
   * Applies a change that the cluster has made.
   * @param {string} id
   * @param {string} room
   * @param {boolean} isMember
   */
  mirrorRoom(id, room, isMember) {
    if (isMember) super.addAll(id, new Set([room]));
    else super.del(id, room);
  }

  /**
   * @param {string} id
   * @param {string[]} rooms
   */
  mirrorRooms(id, rooms) {
    const all = new Set([id, ...rooms]);
    for (const room of this.sids.get(id) ?? []) if (!all.has(room)) super.del(id, room);
    super.addAll(id, all);
  }

  /** @type {Adapter["addAll"]} */
  addAll(id, rooms) {
    const limit = exceededLimit(id, rooms, this.sids.get(id));
    if (limit) return warnOnce(limit, `A join of the socket ${id} was refused with all its rooms, because ${limit}`);
    const names = roomNames(rooms).filter((room) => room !== id);
    if (names.length > 0) this.handles.get(id)?.send("join", names);
    super.addAll(id, rooms);
  }

  /** @type {Adapter["del"]} */
  del(id, room) {
    if (room !== id) this.handles.get(id)?.send("leave", roomNames([room]));
    super.del(id, room);
  }

  /** @type {Adapter["delAll"]} */
  delAll(id) {
    const handle = this.handles.get(id);
    // A socket that ends keeps its rooms in the cluster, for a recovery. Otherwise this is `socket.leaveAll()`.
    if (!handle || handle.hasEnded || handle.connection.readyState !== "open") this.handles.delete(id);
    else
      handle.send(
        "leave",
        roomNames(this.sids.get(id)).filter((room) => room !== id),
      );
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
   * @returns {string | undefined} a frame up to the end of its target, unless no socket can match
   */
  #target(kind, options) {
    const isLocal = options.flags?.local || (kind === "emit" && this.#worker.standbyEmits.isMuted);
    const rooms = isLocal ? this.#ownSockets(options).map(({ id }) => id) : roomNames(options.rooms);
    if (isLocal && rooms.length === 0) return undefined;
    const fields = [kind, this.nsp.name, rooms, roomNames(options.except)];
    const filter = options.flags?.session;
    if (filter) this.#worker.requireSessions();
    return JSON.stringify(filter ? ["where", filter, ...fields] : fields).slice(0, -1);
  }

  /**
   * @param {string} target
   * @param {Packet} packet
   * @param {BroadcastOptions} options
   */
  #emit(target, packet, options, ask = 0, timeout = 0) {
    const { flags = {} } = options;
    const { json, attachments } = encode(packet.data);
    if (debug.enabled) debug("broadcasting event %s to %s]", json, target);
    this.#worker.writeEffect(
      `${target},${json},${attachments.length},${flagBits(flags)},${ask},${timeout}]`,
      attachments,
    );
    // Without such listeners, a broadcast costs the worker nothing for each recipient.
    if (!this.#worker.hasOutgoingListeners) return;
    packet.nsp = this.nsp.name;
    for (const socket of this.#ownSockets(options)) {
      socket.notifyOutgoingListeners(packet);
      socket.conn.notifyPacket(packet, flags);
    }
  }

  /** @type {Adapter["broadcast"]} */
  broadcast(packet, options) {
    if (packet.id !== undefined) {
      // With `connectionStateRecovery`, `socket.emit` comes here, also when it wants an ack.
      const handle = this.handles.get([...options.rooms][0]);
      handle?.socket.notifyOutgoingListeners(packet);
      return handle?.write(packet, options.flags ?? {});
    }
    const target = this.#target("emit", options);
    if (target === undefined) return;
    const step = this.#worker.link?.step;
    // Socket.IO drops a volatile packet while it is writing the previous packet.
    const isBusy = step === undefined || (step === this.#lastBroadcast.step && target === this.#lastBroadcast.target);
    if (options.flags?.volatile && isBusy) return;
    this.#lastBroadcast = { target, step: step ?? -1 };
    this.#emit(target, packet, options);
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
  askClients(packet, options, complete, ack) {
    let answers = 0;
    /** @param {unknown[]} args */
    const answer = (args) => {
      answers += 1;
      ack(args[0]);
    };
    const end = (/** @type {boolean} */ isComplete) => {
      if (isComplete) complete(answers);
    };
    const target = this.#target("emit", options);
    if (target === undefined) return end(true);
    const timeout = wholeMilliseconds(options.flags?.timeout ?? 1);
    this.#emit(target, packet, options, this.#worker.questions.ask({ answer, end }, timeout), timeout);
  }

  /** @type {Adapter["fetchSockets"]} */
  async fetchSockets(options) {
    // An application may ask in its own shutdown code, when no node will answer any more.
    if (options.flags?.local || (this.#worker.isStopped && !this.#worker.link)) return super.fetchSockets(options);
    const target = /** @type {string} */ (this.#target("fetch", options));
    const rows = await this.#worker.fetches.fetch(target, options.flags?.timeout);
    return rows?.map((row) => this.nsp.sockets.get(row.id) ?? remoteDetails(row)) ?? super.fetchSockets(options);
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
    this.#change("sockets_join", options, roomNames(rooms), () => super.addSockets(options, rooms));
  }

  /** @type {Adapter["delSockets"]} */
  delSockets(options, rooms) {
    // Only members can leave, so the other sockets of the namespace need no visit.
    const members = options.rooms.size > 0 ? options : { ...options, rooms: new Set(rooms) };
    this.#change("sockets_leave", options, roomNames(rooms), () => super.delSockets(members, rooms));
  }

  /** @type {Adapter["disconnectSockets"]} */
  disconnectSockets(options, close) {
    this.#change("sockets_disconnect", options, Boolean(close), () => super.disconnectSockets(options, close));
  }

  /**
   * @param {string} kind
   * @param {BroadcastOptions} options
   * @param {unknown} argument
   * @param {() => void} changeOwnSockets
   */
  #change(kind, options, argument, changeOwnSockets) {
    const { local, session } = options.flags ?? {};
    // This worker's copy of a session can be old, so the cluster alone applies a filter.
    if (local || !session) changeOwnSockets();
    if (!local) this.#worker.writeEffect(`${this.#target(kind, options)},${JSON.stringify(argument)}]`);
  }

  /** @type {Adapter["serverSideEmit"]} */
  serverSideEmit(args) {
    const callback = typeof args.at(-1) === "function" ? args.pop() : undefined;
    this.#worker.serverEvents.emit(this.nsp.name, args, callback);
  }
}

module.exports = { ClusterAdapter };
