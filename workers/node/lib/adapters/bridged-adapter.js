// The base of the adapters that run the application's own adapter, such as the one for Redis, beside the cluster.
"use strict";

const { Adapter } = require("socket.io-adapter");
const { ClusterAdapter } = require("../calls/adapter");
const { behindGate } = require("../sockets/life-cycle");

/** @import { BroadcastOptions } from "../calls/adapter" */
/** @import { SocketHandle } from "../sockets/handle" */
/** @typedef {Pick<Adapter, "broadcast" | "broadcastWithAck" | "addSockets" | "delSockets" | "disconnectSockets">} Receiver */

/**
 * A worker with FLOTILLA_ADAPTER=keep sends each call to the cluster, and a copy to the old servers. The copy excludes
 * this room. Old servers have nobody in it, and all workers drop such a copy.
 */
const SERVED = "$flotilla:served";

/** @type {WeakMap<object, Record<string, Function>>} for each of the application's adapters */
const receivers = new WeakMap();
/** @type {WeakSet<object>} An adapter can have its own copy of `socket.io-adapter`. */
const patchedBases = new WeakSet();

/**
 * An adapter writes to its own sockets with `super.broadcast`, which only a patch of the base class can intercept.
 * @param {any} adapter
 * @param {Receiver} receiver
 */
function interceptCalls(adapter, receiver) {
  receivers.set(adapter, receiver);
  let base = adapter;
  while (Object.getPrototypeOf(base).broadcast) base = Object.getPrototypeOf(base);
  if (patchedBases.has(base)) return;
  patchedBases.add(base);
  for (const name of Object.keys(receiver)) {
    const original = base[name];
    if (!original) continue;
    base[name] = function (/** @type {unknown[]} */ ...args) {
      return (receivers.get(this)?.[name] ?? original).apply(this, args);
    };
  }
}

/**
 * Returns the methods that carry out the joins, leaves and disconnects that arrive through the application's adapter.
 * @param {(options: BroadcastOptions, change: (handles: SocketHandle[]) => void) => void} receive selects the sockets
 * @returns {Pick<Receiver, "addSockets" | "delSockets" | "disconnectSockets">}
 */
function socketChanges(receive) {
  /** @type {(options: BroadcastOptions, change: (socket: SocketHandle["socket"]) => void) => void} */
  const changeEach = (options, change) =>
    // Another service's call also counts while the `connection` handler runs again after a handover.
    receive(options, (handles) => behindGate(() => handles.forEach(({ socket }) => change(socket))));
  return {
    addSockets: (options, rooms) => changeEach(options, (socket) => socket.join(rooms)),
    delSockets: (options, rooms) => changeEach(options, (socket) => rooms.forEach((room) => socket.leave(room))),
    disconnectSockets: (options, close) => changeEach(options, (socket) => socket.disconnect(close)),
  };
}

class BridgedAdapter extends ClusterAdapter {
  /** @type {any} the application's adapter */
  #old;
  /** Makes `apply` select handles. A client is connected a moment before the namespace has its socket. */
  #handlesView = Object.create(this, { nsp: { value: { sockets: this.handles } } });

  /**
   * Shows this worker's rooms to the application's adapter, and passes that adapter's calls for own sockets to `receiver`.
   * @protected
   * @param {any} old
   * @param {Receiver} receiver
   */
  bridge(old, receiver) {
    // The sharded adapter subscribes to a channel for each room.
    for (const event of this.#old ? [] : ["create-room", "delete-room", "join-room", "leave-room"])
      this.on(event, (...args) => this.#old.emit(event, ...args));
    this.#old = old;
    interceptCalls(old, receiver);
    // Only the nodes' offsets are valid for a recovery.
    Object.assign(old, { rooms: this.rooms, sids: this.sids, addOffsetIfNecessary() {} });
    // The plain adapter skips emits to rooms without members here, but a join may be on its way.
    old.hasRoom = () => true;
    for (const room of this.rooms.keys()) old.emit("create-room", room);
  }

  /** @param {SocketHandle} handle */
  register(handle) {
    super.register(handle);
    if (this.#old) this.mirrorRoom(handle.id, handle.id, true);
  }

  /**
   * @protected
   * @param {BroadcastOptions} options of a call from the application's adapter
   */
  ownHandles({ rooms, except }) {
    /** @type {SocketHandle[]} */
    const handles = [];
    const add = (/** @type {SocketHandle} */ handle) => handles.push(handle);
    Adapter.prototype["apply"].call(this.#handlesView, { rooms, except }, add);
    return handles.filter(({ hasVerdict, hasEnded }) => hasVerdict && !hasEnded);
  }
}

module.exports = { BridgedAdapter, SERVED, socketChanges };
