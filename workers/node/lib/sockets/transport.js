// Stands in for `socket.conn.transport`.
"use strict";

const { EventEmitter } = require("node:events");
const { warnOfSilentEvent, warnOnce } = require("../warnings");

/** @import { Connection } from "./engine" */

/** Less than this is under way to a fast client, too. On npm's server, the buffer of the kernel takes it. */
const WRITABLE_BYTES = 64 * 1024;
/** @type {Set<string | symbol>} */
const SILENT_EVENTS = new Set(["packet", "headers", "close"]);

/** Shows how much waits for the client. It emits `drain` and `ready` when the connection emits `drain`. */
class Transport extends EventEmitter {
  #connection;

  /**
   * @param {Connection} connection
   * @param {string} name
   */
  constructor(connection, name) {
    super();
    this.#connection = connection;
    this.name = name;
    this.on("newListener", this.#noteListener);
  }

  /** @param {string | symbol} event */
  #noteListener(event) {
    if (event === "drain" || event === "ready") this.#connection.followClient();
    else if (SILENT_EVENTS.has(event)) warnOfSilentEvent("socket.conn.transport", event);
  }

  get sid() {
    return this.#connection.id;
  }

  set sid(value) {
    this.#assign("sid", value);
  }

  get protocol() {
    return this.#connection.protocol;
  }

  set protocol(value) {
    this.#assign("protocol", value);
  }

  get readyState() {
    return this.#connection.transport === this ? this.#connection.readyState : "closed";
  }

  set readyState(value) {
    this.#assign("readyState", value);
  }

  /**
   * These are plain fields on npm's server, so programs may assign them.
   * @param {string} name
   * @param {unknown} value
   */
  #assign(name, value) {
    Object.defineProperty(this, name, { value, configurable: true, enumerable: true, writable: true });
  }

  /** @param {() => void} [callback] */
  close(callback) {
    if (this.readyState !== "open") return;
    if (callback) this.#connection.once("close", () => callback());
    this.#connection.close();
  }

  get writable() {
    return this.#connection.measure().bytes < WRITABLE_BYTES;
  }

  set writable(_value) {
    warnOnce("writable", "An assignment to socket.conn.transport.writable has no effect");
  }

  /** The WebSocket is at the node, so this has only `bufferedAmount`. */
  get socket() {
    if (this.name !== "websocket") return undefined;
    const connection = this.#connection;
    return {
      get bufferedAmount() {
        return connection.measure().bytes;
      },
    };
  }
}

exports.Transport = Transport;
