// Builds a copy of a request that a node has received. The copy of a handshake becomes `socket.request`.
"use strict";

const { IncomingMessage } = require("node:http");
const { isIPv6 } = require("node:net");
const { Duplex } = require("node:stream");

/**
 * @typedef {{ url: string, method?: string, headers: Record<string, string>, address: string, port: number, secure?: boolean }} RequestDetails
 * @typedef {{ server?: import("node:net").Server, address?: string }} LocalEnd the application's HTTP server, and this worker's address
 * @typedef {{ write?(bytes: Buffer): void, close(): void }} StreamListener
 */

/** @param {string} address */
const familyOf = (address) => (isIPv6(address) ? "IPv6" : "IPv4");

/** The client's TCP connection ends at a node. This stream has its addresses, and passes what is written to a listener. */
class RequestSocket extends Duplex {
  bytesRead = 0;
  bytesWritten = 0;
  /** @type {StreamListener | undefined} */
  #listener;

  /**
   * @param {RequestDetails} details
   * @param {LocalEnd} local
   */
  constructor({ address, port, secure }, local) {
    super();
    this.remoteAddress = address;
    this.remotePort = port;
    this.remoteFamily = familyOf(address);
    this._peername = { address, family: this.remoteFamily, port };
    this.localAddress = local.address ?? "0.0.0.0";
    this.encrypted = secure;
    /** @type {LocalEnd["server"]} */
    this.server = local.server;
    // Not enumerable, because applications log requests, and an HTTPS server holds its private key.
    Object.defineProperty(this, "server", { enumerable: false });
  }

  /**
   * Replaces the listener: first the copy that waits for its response, and then the connection.
   * @param {RequestSocket} socket
   * @param {StreamListener | undefined} listener
   */
  static listen(socket, listener) {
    socket.#listener = listener;
  }

  get localPort() {
    const bound = this.server?.address?.();
    return bound && typeof bound === "object" ? bound.port : 0;
  }

  get localFamily() {
    return familyOf(this.localAddress);
  }

  address() {
    return { address: this.localAddress, family: this.localFamily, port: this.localPort };
  }

  _read() {}

  /** @type {Duplex["_write"]} */
  _write(bytes, _encoding, done) {
    this.bytesWritten += bytes.length;
    this.#listener?.write?.(bytes);
    done();
  }

  /** @type {Duplex["_final"]} */
  _final(done) {
    done();
    this.destroy();
  }

  /** @type {Duplex["_destroy"]} An HTTP server ignores the errors of its sockets, too. */
  _destroy(_error, done) {
    this.#listener?.close();
    done(null);
  }

  destroySoon() {
    this.end();
  }

  ref() {
    return this;
  }

  unref() {
    return this;
  }

  setKeepAlive() {
    return this;
  }

  setNoDelay() {
    return this;
  }

  setTimeout() {
    return this;
  }
}

/**
 * @param {RequestDetails} details
 * @param {RequestSocket} socket
 */
function createRequest({ url, method = "GET", headers }, socket) {
  /** @type {any} */
  const request = new IncomingMessage(/** @type {any} */ (socket));
  const rawHeaders = [];
  for (const name in headers) rawHeaders.push(name, headers[name]);
  // This also gives `headersDistinct` its values. Bun lacks the method.
  request._addHeaderLines?.(rawHeaders, rawHeaders.length);
  request.push(null);
  return Object.assign(/** @type {IncomingMessage} */ (request), {
    url,
    method,
    headers,
    rawHeaders,
    httpVersion: "1.1",
    httpVersionMajor: 1,
    httpVersionMinor: 1,
    upgrade: false,
    complete: true,
  });
}

module.exports = { RequestSocket, createRequest };
