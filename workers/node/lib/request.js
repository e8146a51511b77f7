// Builds `socket.request` and its socket from the handshake that a node has seen.
"use strict";

const { EventEmitter } = require("node:events");
const { IncomingMessage } = require("node:http");
const { isIPv6 } = require("node:net");

/**
 * @typedef {{ url: string, method?: string, headers: Record<string, string>, address: string, port: number, secure?: boolean, query?: object }} RequestDetails
 * @typedef {{ server?: import("node:net").Server, address?: string, close?(): void }} LocalEnd the application's HTTP server, this worker's address, and the connection
 */

/** @param {string} address */
const familyOf = (address) => (isIPv6(address) ? "IPv6" : "IPv4");

/** The client's TCP connection ends at a node, so this has its addresses, but carries no bytes. */
class RequestSocket extends EventEmitter {
  /** @type {LocalEnd["close"]} */
  #close;

  /**
   * @param {RequestDetails} details
   * @param {LocalEnd} local
   */
  constructor({ address, port, secure }, local) {
    super();
    const bound = local.server?.address?.();
    this.remoteAddress = address;
    this.remotePort = port;
    this.remoteFamily = familyOf(address);
    this._peername = { address, family: this.remoteFamily, port };
    this.localAddress = local.address ?? "0.0.0.0";
    this.localPort = bound && typeof bound === "object" ? bound.port : 0;
    this.localFamily = familyOf(this.localAddress);
    this.encrypted = secure;
    // Not enumerable, because applications log and clone requests, and an HTTPS server holds its private key.
    Object.defineProperty(this, "server", { value: local.server, writable: true, configurable: true });
    this.destroyed = false;
    this.#close = local.close;
  }

  /**
   * Lets `destroy` close the connection that a kept request has got.
   * @param {unknown} socket
   * @param {() => void} close
   */
  static attach(socket, close) {
    if (socket instanceof RequestSocket && #close in socket) socket.#close = close;
  }

  address() {
    return { address: this.localAddress, family: this.localFamily, port: this.localPort };
  }

  destroy() {
    this.destroyed = true;
    this.#close?.();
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
 * @param {LocalEnd} local
 */
function createRequest(details, local) {
  const { url, method = "GET", headers, query } = details;
  /** @type {any} */
  const request = new IncomingMessage(/** @type {any} */ (new RequestSocket(details, local)));
  const rawHeaders = Object.entries(headers).flat();
  // This also gives `headersDistinct` its values. Bun lacks the method.
  request._addHeaderLines?.(rawHeaders, rawHeaders.length);
  return Object.assign(/** @type {IncomingMessage} */ (request), {
    url,
    method,
    headers,
    rawHeaders,
    _query: query ?? Object.fromEntries(new URLSearchParams(url.replace(/^[^?]*/, ""))),
    httpVersion: "1.1",
    httpVersionMajor: 1,
    httpVersionMinor: 1,
    upgrade: "upgrade" in headers,
    complete: true,
  });
}

module.exports = { RequestSocket, createRequest };
