// Passes the Socket.IO requests that reach the application's own port on to a node.
"use strict";

const http = require("node:http");
const https = require("node:https");

/** @import { Duplex } from "node:stream" */
/** @import { AttachOptions } from "engine.io" */

/** How long the last packets may take to pass through when the server closes. */
const CLOSE_GRACE_MS = 250;

/** @param {http.IncomingMessage} request */
function forwardedHeaders({ headers, socket }) {
  return {
    "x-forwarded-proto": "encrypted" in socket ? "https" : "http",
    ...headers,
    "x-forwarded-for": [headers["x-forwarded-for"], socket.remoteAddress].filter(Boolean).join(", "),
  };
}

/**
 * The status line and the headers of a response whose body is passed on without chunks.
 * @param {http.IncomingMessage} response
 */
function responseHead({ statusCode, statusMessage, headersDistinct }) {
  const lines = Object.entries(headersDistinct)
    .filter(([name]) => name !== "transfer-encoding")
    .flatMap(([name, values = []]) => values.map((value) => `${name}: ${value}\r\n`));
  return `HTTP/1.1 ${statusCode} ${statusMessage}\r\n${lines.join("")}\r\n`;
}

class ClientProxy {
  /** @type {Set<Duplex | http.ServerResponse>} */
  #open = new Set();
  #findNode;
  #tls;

  /**
   * @param {() => Promise<URL | undefined>} findNode gives the address of a node for clients, if there is a node
   * @param {import("node:tls").SecureContextOptions} tls
   */
  constructor(findNode, tls) {
    this.#findNode = findNode;
    this.#tls = tls;
  }

  /**
   * @param {http.Server} server
   * @param {AttachOptions & { path: string }} options
   */
  attach(server, { path, addTrailingSlash = true, destroyUpgrade = true, destroyUpgradeTimeout = 1000 }) {
    const prefix = path.replace(/\/$/, "") + (addTrailingSlash ? "/" : "");
    const listeners = server.listeners("request");
    server.removeAllListeners("request");
    server.on("request", (request, response) => {
      if (request.url?.startsWith(prefix)) this.#request(request, response);
      else for (const listener of listeners) listener.call(server, request, response);
    });
    server.on("upgrade", (request, socket, head) => {
      socket.on("error", () => socket.destroy());
      if (request.url?.startsWith(prefix)) return void this.#upgrade(request, socket, head);
      if (!destroyUpgrade) return;
      setTimeout(() => request.socket.bytesWritten === 0 && socket.destroy(), destroyUpgradeTimeout).unref();
    });
  }

  /** Ends the requests in progress, which would keep the HTTP server from closing. */
  close() {
    const streams = [...this.#open];
    setTimeout(() => streams.forEach((stream) => stream.destroy()), CLOSE_GRACE_MS).unref();
  }

  /**
   * Opens the same request at a node. Only the link decides the host, never the request.
   * @param {http.IncomingMessage} request
   * @param {Duplex | http.ServerResponse} client
   */
  async #forward(request, client) {
    this.#open.add(client);
    client.on("close", () => this.#open.delete(client));
    const node = await this.#findNode();
    if (!node || !this.#open.has(client)) return undefined;
    const options = { ...this.#tls, method: request.method, path: request.url, timeout: 0 };
    try {
      const upstream = (node.protocol === "https:" ? https : http).request(node, options);
      upstream.on("error", () => client.destroy());
      client.on("close", () => upstream.destroy());
      // Set afterwards, because TLS would compare the node's certificate with the client's `Host`.
      for (const [name, value] of Object.entries(forwardedHeaders(request))) upstream.setHeader(name, value);
      return upstream;
    } catch {
      // The HTTP client of Node.js refuses some characters that its server accepts.
      return undefined;
    }
  }

  /**
   * @param {http.IncomingMessage} request
   * @param {http.ServerResponse} response
   */
  async #request(request, response) {
    const upstream = await this.#forward(request, response);
    if (!upstream) return void response.writeHead(503).end("no Flotilla node can take this request");
    upstream.on("response", (answer) => {
      response.writeHead(answer.statusCode ?? 502, answer.headers);
      answer.on("error", () => response.destroy()).pipe(response);
    });
    request.pipe(upstream);
  }

  /**
   * @param {http.IncomingMessage} request
   * @param {Duplex} client
   * @param {Buffer} head
   */
  async #upgrade(request, client, head) {
    const upstream = await this.#forward(request, client);
    if (!upstream) return void client.end("HTTP/1.1 503 Service Unavailable\r\n\r\n", () => client.destroy());
    client.on("finish", () => client.destroy());
    upstream.on("response", (refusal) => {
      client.write(responseHead(refusal));
      refusal.on("error", () => client.destroy()).pipe(client);
    });
    upstream.on("upgrade", (answer, node, nodeHead) => {
      node.setNoDelay(true).on("error", () => client.destroy());
      client.on("close", () => node.destroy());
      client.write(Buffer.concat([Buffer.from(responseHead(answer), "latin1"), nodeHead]));
      node.write(head);
      client.pipe(node).pipe(client);
    });
    upstream.end();
  }
}

module.exports = { ClientProxy };
