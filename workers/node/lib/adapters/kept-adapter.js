// With FLOTILLA_ADAPTER=keep, a worker also stays a member of the application's own adapter, such as the one for Redis.
// Each call goes to the cluster and to that adapter. A call from that adapter goes only to this worker's sockets.
"use strict";

const { randomUUID } = require("node:crypto");
const { forwardMembers } = require("./adapter-members");
const { BridgedAdapter, SERVED, socketChanges } = require("./bridged-adapter");
const { gate } = require("../sockets/life-cycle");
const { channelOf } = require("../process/program");
const { OldCalls } = require("./old-calls");
const { noteOldCall } = require("./old-senders");
const { roomName, roomNames } = require("../calls/rooms");
const { warn } = require("../warnings");

/** @import { Adapter } from "socket.io-adapter" */
/** @import { BroadcastOptions } from "../calls/adapter" */
/** @import { SocketHandle } from "../sockets/handle" */

/** The copy of a join or leave for old servers excludes this room beside `SERVED`, so that its sender recognises it. */
const FROM_HERE = `$flotilla:from:${randomUUID()}`;
/** The Redis adapter does not pass the timeout of a broadcast on. */
const DEFAULT_ACK_TIMEOUT_MS = 60_000;

/** @param {BroadcastOptions} target */
const fromHere = (target) => ({ ...target, except: new Set([...(target.except ?? []), FROM_HERE]) });

class KeptAdapter extends BridgedAdapter {
  /** @type {any} the application's adapter */
  #old;
  /** @type {Promise<number> | undefined} */
  #serverCount;
  #oldCalls = new OldCalls();
  #worker;

  /**
   * @param {any} namespace
   * @param {import("../worker").Worker} worker
   */
  constructor(namespace, worker) {
    super(namespace, worker);
    this.#worker = worker;
    this.on("join-room", (room, id) => this.#oldCalls.noteChange(id, roomName(room), true));
    this.on("leave-room", (room, id) => this.#oldCalls.noteChange(id, roomName(room), false));
    if (worker.oldAdapter) this.keep(worker.oldAdapter);
  }

  /** @param {any} OldAdapter the argument of `io.adapter()` */
  keep(OldAdapter) {
    this.close();
    const old = (this.#old = new OldAdapter(this.nsp));
    this.#worker.channel = channelOf(old);
    if (!old.apply || !old.broadcastWithAck)
      throw new Error("FLOTILLA_ADAPTER=keep needs an adapter that extends socket.io-adapter 2.4 or later. Upgrade it");
    const changes = socketChanges((options, change) => this.#receive(options, undefined, change));
    this.bridge(old, {
      broadcast: (packet, options) =>
        this.#receive(options, packet, (handles) => this.emitToClients(packet, options, handles)),
      broadcastWithAck: (packet, options, reportClients, ack) => {
        if (options.except?.has(SERVED)) return reportClients(0);
        const timed = { ...options, flags: { timeout: DEFAULT_ACK_TIMEOUT_MS, ...options.flags } };
        this.#receive(options, packet, (handles) => this.askClients(packet, timed, reportClients, ack, handles));
      },
      addSockets: (options, rooms) => {
        this.#awaitChange(options, rooms, true);
        changes.addSockets(options, rooms);
      },
      delSockets: (options, rooms) => {
        this.#awaitChange(options, rooms, false);
        changes.delSockets(options, rooms);
      },
      disconnectSockets: changes.disconnectSockets,
    });
    /** @type {(options: BroadcastOptions, callback: (socket: unknown) => void) => void} for queries, which cannot wait */
    old.apply = (options, callback) => {
      if (options.except?.has(SERVED)) return;
      if (this.#worker.isStarted) noteOldCall(this.nsp.name, options.rooms);
      for (const { socket } of this.ownHandles(options)) if (socket.connected) callback(socket);
    };
    forwardMembers(this, () => this.#old);
    old.on("error", (/** @type {Error} */ error) => this.emit("error", error));
    Promise.resolve(old.init()).catch((error) => warn(`The application's adapter has failed to start: ${error}`));
  }

  close() {
    return this.#old?.close();
  }

  /**
   * Carries out a call from the application's adapter, unless it is a worker's copy.
   * @param {BroadcastOptions} options
   * @param {import("../sockets/engine").Packet | undefined} packet of an emit
   * @param {(handles: SocketHandle[]) => void} run
   */
  #receive(options, packet, run) {
    if (options.except?.has(SERVED)) return;
    if (this.#worker.isStarted) noteOldCall(this.nsp.name, options.rooms, packet);
    this.#oldCalls.add(() => void run(this.ownHandles(options)));
  }

  /**
   * Makes later calls wait for a join or leave of another worker. Only the cluster applies that change: its copy can
   * come late, and would then select other sockets.
   * @param {BroadcastOptions} options
   * @param {string[]} rooms
   * @param {boolean} isJoin
   */
  #awaitChange(options, rooms, isJoin) {
    if (!options.except?.has(SERVED) || options.except.has(FROM_HERE)) return;
    const names = roomNames(rooms);
    this.#oldCalls.add(() => {
      const change = { isJoin, rooms: new Map() };
      for (const { id, socket } of this.ownHandles(options)) {
        const missing = names.filter((name) => name !== id && socket.rooms.has(name) !== isJoin);
        if (missing.length > 0) change.rooms.set(id, new Set(missing));
      }
      return change;
    });
  }

  /**
   * Old servers know no sessions, and would take a filter for "everybody".
   * @param {BroadcastOptions} options
   */
  #concernsOldSide({ flags }) {
    return this.#old && !flags?.local && !flags?.session;
  }

  /**
   * A process that is no worker, such as a job, acts as an old server: it reaches moved clients through their workers.
   * @param {BroadcastOptions} options
   */
  #forOldSide({ rooms, except = new Set(), flags = {} }) {
    return { rooms, except: this.#worker.isStarted ? new Set([...except, SERVED]) : except, flags };
  }

  /**
   * @param {BroadcastOptions} options
   * @param {() => void} inCluster
   * @param {(options: BroadcastOptions) => void} onOldSide
   */
  #onBothSides(options, inCluster, onOldSide) {
    if (!this.#concernsOldSide(options) || gate(this.#worker, "emit") === "drop") return inCluster();
    if (this.#worker.isStarted) inCluster();
    onOldSide(this.#forOldSide(options));
  }

  /** Includes the workers. A broadcast with acks and Socket.IO ask in the same tick, and need the same number. */
  serverCount() {
    if (!this.#serverCount) queueMicrotask(() => (this.#serverCount = undefined));
    return (this.#serverCount ??= Promise.resolve(this.#old?.serverCount() ?? 1));
  }

  /** @type {Adapter["broadcast"]} */
  broadcast(packet, options) {
    if (packet.id !== undefined) return super.broadcast(packet, options);
    this.#onBothSides(
      options,
      () => super.broadcast(packet, options),
      (target) => this.#old.broadcast(packet, target),
    );
  }

  /** @type {Adapter["broadcastWithAck"]} */
  broadcastWithAck(packet, options, reportClients, ack) {
    /** @type {Promise<number> | undefined} */
    let moved;
    // Socket.IO expects one report for each server. The first one waits for the cluster, and includes its clients.
    const report = async (/** @type {number} */ count) => {
      const pending = moved;
      moved = undefined;
      reportClients(count + ((await pending) ?? 0));
    };
    let hasAskedOldSide = false;
    this.#onBothSides(
      options,
      () => (moved = new Promise((resolve) => this.askClients(packet, options, resolve, ack))),
      (target) => {
        hasAskedOldSide = true;
        this.#old.broadcastWithAck(packet, target, report, ack);
      },
    );
    if (hasAskedOldSide) return;
    this.serverCount().then((servers) => {
      for (let i = 0; i < servers; i++) report(0);
    });
  }

  /** @type {Adapter["fetchSockets"]} */
  async fetchSockets(options) {
    if (!this.#concernsOldSide(options)) return super.fetchSockets(options);
    const moved = this.#worker.isStarted ? super.fetchSockets(options) : [];
    return (await Promise.all([moved, this.#old.fetchSockets(this.#forOldSide(options))])).flat();
  }

  /** @type {Adapter["addSockets"]} */
  addSockets(options, rooms) {
    this.#onBothSides(
      options,
      () => super.addSockets(options, rooms),
      (target) => this.#old.addSockets(fromHere(target), rooms),
    );
  }

  /** @type {Adapter["delSockets"]} */
  delSockets(options, rooms) {
    this.#onBothSides(
      options,
      () => super.delSockets(options, rooms),
      (target) => this.#old.delSockets(fromHere(target), rooms),
    );
  }

  /** @type {Adapter["disconnectSockets"]} */
  disconnectTarget(options, close) {
    this.#onBothSides(
      options,
      () => super.disconnectTarget(options, close),
      (target) => this.#old.disconnectSockets(target, close),
    );
  }

  /** @type {Adapter["serverSideEmit"]} */
  serverSideEmit(args) {
    if (!this.#old) return super.serverSideEmit(args);
    const { isStarted, serverEvents } = this.#worker;
    if (!isStarted) return this.#old.serverSideEmit(args);
    if (typeof args.at(-1) !== "function") {
      serverEvents.emitPastAdapter(this.nsp.name, args);
      return this.#old.serverSideEmit(args);
    }
    const callback = args.pop();
    /** @type {Promise<[Error | null, unknown[]]>[]} */
    const sides = [
      new Promise((resolve) => this.#old.serverSideEmit([...args, (/** @type {any} */ ...result) => resolve(result)])),
      new Promise((resolve) => serverEvents.emitPastAdapter(this.nsp.name, args, (...result) => resolve(result))),
    ];
    Promise.all(sides).then(([[oldError, oldAnswers = []], [error, answers]]) =>
      callback(oldError ?? error, [...oldAnswers, ...answers]),
    );
  }
}

module.exports = { KeptAdapter };
