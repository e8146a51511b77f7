// Stands in for Engine.IO: `io.engine`, `socket.conn` and `socket.request` for connections that nodes hold.
"use strict";

const { EventEmitter } = require("node:events");
const { IncomingMessage, ServerResponse } = require("node:http");

/** @import { SocketHandle } from "./handle" */
/**
 * @typedef {{ url: string, method?: string, headers: Record<string, string>, address: string, secure?: boolean, query?: object }} RequestDetails
 * @typedef {RequestDetails & { id: string, protocol: number, transport: string, issued: number, remote: boolean }} ConnectionDetails
 * @typedef {(request: IncomingMessage, response: ServerResponse, next: (error?: unknown) => void) => void} Middleware
 * @typedef {{ type: number, nsp?: string, id?: number, data?: any }} Packet
 */

const PacketType = { CONNECT: 0, DISCONNECT: 1, EVENT: 2, ACK: 3 };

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

/** @param {RequestDetails} details */
function createRequest({ url, method = "GET", headers, address, secure, query }) {
  /** @type {any} */
  const socket = Object.assign(new EventEmitter(), { remoteAddress: address, encrypted: secure });
  const _query = query ?? Object.fromEntries(new URLSearchParams(url.replace(/^[^?]*/, "")));
  return Object.assign(new IncomingMessage(socket), {
    url,
    method,
    headers,
    _query,
    httpVersion: "1.1",
    complete: true,
  });
}

class Engine extends EventEmitter {
  /** @type {Record<string, Connection>} */
  clients = {};
  clientsCount = 0;
  /** @type {Middleware[]} */
  middlewares = [];
  /** @type {import("engine.io").ServerOptions & { path?: string }} */
  opts = {};

  /** @param {Middleware} middleware */
  use(middleware) {
    this.middlewares.push(middleware);
  }

  /**
   * Runs the middlewares. One that passes an error or ends the response refuses the connection.
   * @param {IncomingMessage} request
   * @returns {Promise<boolean>}
   */
  async admits(request) {
    if (this.middlewares.length === 0) return true;
    return new Promise((resolve) => {
      const response = Object.assign(new ServerResponse(request), { end: () => resolve(false) });
      const remaining = [...this.middlewares];
      /** @param {unknown} [error] */
      const next = (error) => {
        const middleware = remaining.shift();
        if (error || !middleware) resolve(!error);
        else middleware(request, response, next);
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
  /** The `step` of the link in which the last packet was written. */
  writtenAt = -1;
  /** @type {string | undefined} replaces the reason that the node gives for the end */
  closeReason;
  #admitted;
  #isAnnounced = false;

  /**
   * @param {Engine} engine
   * @param {import("./link").Link} link
   * @param {number} number
   * @param {ConnectionDetails} details
   */
  constructor(engine, link, number, details) {
    super();
    this.server = engine;
    this.link = link;
    this.number = number;
    this.details = details;
    this.id = details.id;
    this.protocol = details.protocol;
    this.remoteAddress = details.address;
    this.transport = { name: details.transport, writable: true };
    this.request = createRequest(details);
    engine.clients[this.id] = this;
    engine.clientsCount += 1;
    this.#admitted = engine.admits(this.request);
  }

  /**
   * Gives Socket.IO the CONNECT packet of a socket.
   * @param {SocketHandle} handle
   * @param {object} auth
   */
  async connect(handle, auth) {
    if (!(await this.#admitted)) return handle.refuse({ message: "Bad request" });
    if (handle.hasEnded) return;
    handlesByAuth.set(auth, handle);
    // For protocol 3, Socket.IO would connect to "/" by itself and look for `auth` in the name. The node has done both.
    this.protocol = 4;
    if (!this.#isAnnounced) this.server.emit("connection", this);
    this.#isAnnounced = true;
    this.emit("data", { type: PacketType.CONNECT, nsp: handle.namespace, data: auth });
    this.protocol = this.details.protocol;
  }

  /**
   * Receives the only packet that Socket.IO writes without a socket: the refusal of an unknown namespace.
   * @param {Packet} packet
   */
  write({ nsp, data }) {
    for (const handle of this.handles) if (handle.namespace === nsp && !handle.socket) handle.refuse(data);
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

  /**
   * @param {string | symbol} event
   * @param {(...args: any[]) => void} listener
   */
  on(event, listener) {
    if (event === "packetCreate") this.server.emit("outgoing_listener");
    return super.on(event, listener);
  }

  /** @param {string} name */
  upgrade(name) {
    this.transport = { name, writable: true };
    this.emit("upgrade", this.transport);
  }

  close() {
    if (this.readyState !== "open") return;
    this.readyState = "closing";
    this.link.send("close", this.number);
  }

  /** @param {string} reason */
  end(reason) {
    this.readyState = "closed";
    delete this.server.clients[this.id];
    this.server.clientsCount -= 1;
    for (const handle of this.handles) handle.end(reason);
    this.emit("close", reason);
  }
}

module.exports = { Connection, Engine, PacketType, createRequest, handlesByAuth, identityParser };
