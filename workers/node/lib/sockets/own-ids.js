// Lets an application assign its own `socket.id`. The adapter and the cluster keep the node's id, and an id from
// middleware is a room of the socket. So several sockets can share it.
"use strict";

const { behindGate } = require("./life-cycle");
const official = require("../official");
const { warnOnce } = require("../warnings");

class RenamableSocket extends official.Socket {
  /** Not private, so that room calls also work through a `Proxy` of the socket. */
  _nodeId;
  /** @type {unknown} the id under which the namespace lists this socket */
  #listedId;

  /**
   * @param {string} nodeId
   * @param {unknown[]} args of Socket.IO's constructor
   */
  constructor(nodeId, ...args) {
    super(...args);
    this.id = this.#listedId = this._nodeId = nodeId;
  }

  /** Call it after the middleware. As in Socket.IO, an id that is assigned later becomes no room. */
  _adoptId() {
    if (this.id === this.#listedId) return;
    warnOnce(
      "socket.id",
      "Middleware assigns to socket.id. Emits to the new id work, but the client and other workers still see the node's id",
    );
    this.#listedId = this.id;
    behindGate(() => this.join([this._nodeId, this.id]));
    const { sockets, adapter } = this.nsp;
    if (!Object.hasOwn(sockets, "get")) findByNodeId(sockets, adapter.handles);
  }

  /** The last socket with an id is listed under it, and the others under their nodes' ids. */
  #list() {
    const { sockets } = this.nsp;
    for (const nodeId of this.adapter.rooms.get(this.#listedId) ?? []) {
      const socket = this.adapter.handles.get(nodeId)?.socket;
      if (!socket?.connected || socket.#listedId !== this.#listedId) continue;
      const previous = sockets.get(this.#listedId);
      if (previous) sockets.set(previous._nodeId, previous);
      sockets.delete(nodeId);
      sockets.set(this.#listedId, socket);
    }
  }

  #unlist() {
    const { sockets } = this.nsp;
    if (sockets.get(this.#listedId) === this) sockets.delete(this.#listedId);
    sockets.delete(this._nodeId);
  }

  /**
   * Calls a method of Socket.IO that uses `socket.id` as a key.
   * @template T
   * @param {() => T} call
   */
  _withNodeId(call) {
    const { id } = this;
    if (id === this._nodeId) return call();
    this.id = this._nodeId;
    try {
      return call();
    } finally {
      this.id = id;
    }
  }

  _onconnect() {
    super._onconnect();
    if (this.id === this._nodeId) return;
    this.nsp._preConnectSockets?.delete(this._nodeId);
    this.#list();
  }

  _cleanup() {
    if (this.id === this._nodeId && this.#listedId === this._nodeId) return super._cleanup();
    this.#unlist();
    this._withNodeId(() => super._cleanup());
    this.client._remove({ id: this._nodeId });
    this.#list();
  }

  /** @param {unknown} rooms */
  join(rooms) {
    return this._withNodeId(() => super.join(rooms));
  }

  /** @param {unknown} room */
  leave(room) {
    return this._withNodeId(() => super.leave(room));
  }

  leaveAll() {
    this.adapter.delAll(this._nodeId);
  }

  get rooms() {
    return this.adapter.socketRooms(this._nodeId) ?? new Set();
  }

  newBroadcastOperator() {
    const operator = super.newBroadcastOperator();
    return this.id === this._nodeId ? operator : operator.except(this._nodeId);
  }
}

/**
 * @param {Map<unknown, unknown>} sockets of a namespace
 * @param {Map<unknown, import("./handle").SocketHandle>} handles
 */
function findByNodeId(sockets, handles) {
  /** @param {unknown} id */
  const get = (id) => {
    const socket = handles.get(id)?.socket;
    return socket?.connected ? socket : Map.prototype.get.call(sockets, id);
  };
  const has = (/** @type {unknown} */ id) => get(id) !== undefined;
  Object.defineProperties(sockets, { get: { value: get }, has: { value: has } });
}

module.exports = { RenamableSocket };
