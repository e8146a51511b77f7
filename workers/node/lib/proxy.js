// Passes the Socket.IO requests that reach the application's own port on to a node.
"use strict";

const http = require("node:http");
const https = require("node:https");
const cors = require("cors");

/** @import { Duplex } from "node:stream" */
/** @import { AttachOptions, ServerOptions } from "engine.io" */

/** @typedef {{ node: URL, path: string }} ClientAddress where a node serves clients. `path` has no slash at its end */
/** @typedef {(request: any, response: any, next: (error?: unknown) => void) => void} Middleware */

/** These describe one HTTP/1 connection, and HTTP/2 forbids them. */
const CONNECTION_HEADERS = ["connection", "keep-alive", "transfer-encoding"];

/** How long the last packets may take to pass through when the server closes. */
const CLOSE_GRACE_MS = 250;

/** @param {http.IncomingMessage} request */
function forwardedHeaders({ headers, socket }) {
  return {
    "x-forwarded-proto": "encrypted" in socket && socket.encrypted ? "https" : "http",
    // HTTP/2 has pseudo-headers, one of them in place of `Host`.
    ...(headers[":authority"] && { host: headers[":authority"] }),
    ...Object.fromEntries(Object.entries(headers).filter(([name]) => !name.startsWith(":"))),
    "x-forwarded-for": [headers["x-forwarded-for"], socket.remoteAddress].filter(Boolean).join(", "),
  };
}

/**
 * @param {http.IncomingMessage} answer of the node
 * @param {http.ServerResponse} response
 * @param {boolean} hasOwnCors whether the application's option `cors` replaces the node's setting
 */
function copyHead({ statusCode, headers }, response, hasOwnCors) {
  for (const [name, value = ""] of Object.entries(headers)) {
    if (CONNECTION_HEADERS.includes(name) || (hasOwnCors && name.startsWith("access-control-"))) continue;
    response.setHeader(
      name,
      name === "vary" && response.hasHeader(name) ? `${response.getHeader(name)}, ${value}` : value,
    );
  }
  response.writeHead(statusCode ?? 502);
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

/**
 * @param {Duplex} client
 * @param {number} status
 */
function refuse(client, status) {
  client.end(`HTTP/1.1 ${status} ${http.STATUS_CODES[status]}\r\n\r\n`, () => client.destroy());
}

class ClientProxy {
  /** @type {Set<Duplex | http.ServerResponse>} */
  #open = new Set();
  #findNode;
  #tls;

  /**
   * @param {() => Promise<ClientAddress | undefined>} findNode gives the address of a node for clients, if there is a node
   * @param {import("node:tls").SecureContextOptions} tls
   */
  constructor(findNode, tls) {
    this.#findNode = findNode;
    this.#tls = tls;
  }

  /**
   * @param {http.Server} server
   * @param {AttachOptions & ServerOptions & { path: string }} options
   */
  attach(server, options) {
    const { path, addTrailingSlash = true, destroyUpgrade = true, destroyUpgradeTimeout = 1000 } = options;
    const prefix = path.replace(/\/$/, "") + (addTrailingSlash ? "/" : "");
    /** @param {http.IncomingMessage} request */
    const belowPath = ({ url = "" }) => url.slice(prefix.length).replace(/^\//, "");
    /** @type {Middleware} It answers a preflight itself, and passes an error to refuse an origin. */
    const applyCors = options.cors ? cors(options.cors) : (_request, _response, next) => next();
    const listeners = server.listeners("request");
    server.removeAllListeners("request");
    server.on("request", (request, response) => {
      if (!request.url?.startsWith(prefix)) {
        for (const listener of listeners) listener.call(server, request, response);
        return;
      }
      applyCors(request, response, (error) => {
        if (!error) return this.#request(request, belowPath(request), response, Boolean(options.cors));
        response.writeHead(400, { "content-type": "application/json" }).end('{"code":3,"message":"Bad request"}');
      });
    });
    server.on("upgrade", (request, socket, head) => {
      socket.on("error", () => socket.destroy());
      if (request.url?.startsWith(prefix)) {
        return applyCors(request, new http.ServerResponse(request), (error) =>
          error ? refuse(socket, 400) : this.#upgrade(request, belowPath(request), socket, head),
        );
      }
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
   * @param {string} rest its URL below the application's path
   * @param {Duplex | http.ServerResponse} client
   */
  async #forward(request, rest, client) {
    this.#open.add(client);
    client.on("close", () => this.#open.delete(client));
    const address = await this.#findNode();
    if (!address || !this.#open.has(client)) return undefined;
    const { node, path } = address;
    const options = { ...this.#tls, method: request.method, path: `${path}/${rest}`, timeout: 0 };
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
   * @param {string} rest
   * @param {http.ServerResponse} response
   * @param {boolean} hasOwnCors
   */
  async #request(request, rest, response, hasOwnCors) {
    const upstream = await this.#forward(request, rest, response);
    if (!upstream) return void response.writeHead(503).end("no Flotilla node can take this request");
    upstream.on("response", (answer) => {
      copyHead(answer, response, hasOwnCors);
      answer.on("error", () => response.destroy()).pipe(response);
    });
    request.pipe(upstream);
  }

  /**
   * @param {http.IncomingMessage} request
   * @param {string} rest
   * @param {Duplex} client
   * @param {Buffer} head
   */
  async #upgrade(request, rest, client, head) {
    const upstream = await this.#forward(request, rest, client);
    if (!upstream) return refuse(client, 503);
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
