// Passes requests at the application's own port on: those of Socket.IO to a node, and a standby's others to the active worker.
"use strict";

const http = require("node:http");
const https = require("node:https");
const { abortAtException, attempts } = require("./attempts");
const { RequestSocket } = require("./request");
const { parseResponse } = require("./response");
const { clearInterval, setInterval, setTimeout } = require("../timers");
const { KEPT_HEADER } = require("./verdicts");

/** @import { Server as Listener } from "node:net" */
/** @import { Duplex } from "node:stream" */

/** @typedef {{ node: URL, path: string, secret: string }} ClientAddress where a node serves clients. `path` has no slash at its end */
/** @typedef {{ server: URL, path: string, secret?: string, kept?: string }} Target `kept` is the value of `KEPT_HEADER` */
/** @typedef {Pick<http.IncomingMessage, "method" | "headers" | "socket">} Sent what the client has sent */

/** These describe one HTTP/1 connection, and HTTP/2 forbids them. */
const CONNECTION_HEADERS = ["connection", "keep-alive", "transfer-encoding"];

const FORWARDING_HEADERS = ["x-forwarded-for", "x-forwarded-proto"];
const OWN_PREFIX = "flotilla-";
const ORIGINAL_PREFIX = `${OWN_PREFIX}original-`;

/** How long the last packets may take to pass through when the server closes. */
const CLOSE_GRACE_MS = 250;
/** A server has no event for the start of its `close()`, so a stopping worker looks for that in this interval. */
const CLOSE_CHECK_MS = 50;

/** Below the path of Socket.IO: the check for load balancers. */
const CHECK_PATH = "active";
const NO_ACTIVE_WORKER = "no active worker can take this request";

/** The global agents can lead to a company's proxy, which must not get the clients' cookies. These have their defaults. */
const AGENT_OPTIONS = { keepAlive: true, timeout: 5000 };
const HTTP_AGENT = new http.Agent(AGENT_OPTIONS);
const HTTPS_AGENT = new https.Agent(AGENT_OPTIONS);
/** An application can set these for all its requests, in `https.globalAgent.options`. */
const TLS_OPTIONS = [
  "ca",
  "cert",
  "key",
  "pfx",
  "passphrase",
  "secureContext",
  "rejectUnauthorized",
  "checkServerIdentity",
  "servername",
];

/**
 * @param {URL} node
 * @returns {https.RequestOptions} for a request that goes straight to the node
 */
function directOptions({ protocol }) {
  if (protocol !== "https:") return { agent: HTTP_AGENT };
  const globalOptions = Object.entries(https.globalAgent?.options ?? {});
  return { ...Object.fromEntries(globalOptions.filter(([name]) => TLS_OPTIONS.includes(name))), agent: HTTPS_AGENT };
}

/** @param {http.IncomingMessage} request that the application may have routed itself, from any path */
const queryOf = ({ url = "" }) => url.replace(/^[^?]*/, "");

/**
 * @param {...http.OutgoingHttpHeaders} parts a later one replaces the headers of an earlier one
 * @returns {[string, string][]}
 */
function headerPairs(...parts) {
  const byName = new Map(parts.flatMap(Object.entries).map(([name, value]) => [name.toLowerCase(), value]));
  return [...byName].flatMap(([name, values]) =>
    [values].flat().map((value) => /** @type {[string, string]} */ ([name, String(value)])),
  );
}

/**
 * Never empty, because a node would then take the last address that the client has written.
 * @param {import("node:net").Socket} socket
 */
function peerAddress({ remoteAddress, server }) {
  const isUnixSocket = typeof server?.address() === "string";
  // A connection that was reset has no address. A link-local address ends with its interface.
  return remoteAddress?.replace(/%.*/, "") ?? (isUnixSocket ? "127.0.0.1" : "0.0.0.0");
}

/** @param {Sent} request */
function forwardedHeaders({ headers, socket }) {
  return {
    "x-forwarded-proto": "encrypted" in socket && socket.encrypted ? "https" : "http",
    // HTTP/2 has pseudo-headers, one of them in place of `Host`.
    ...(headers[":authority"] && { host: headers[":authority"] }),
    ...Object.fromEntries(Object.entries(headers).filter(([name]) => !name.startsWith(":"))),
    "x-forwarded-for": [headers["x-forwarded-for"], peerAddress(socket)].filter(Boolean).join(", "),
  };
}

/**
 * Lets the node take the last entry of `X-Forwarded-For` as its peer, and give handlers the forwarding headers as they
 * have arrived here.
 * @param {http.ClientRequest} upstream
 * @param {Sent} request
 * @param {string} secret of the node, which proves that no client has written these headers
 */
function addOriginalHeaders(upstream, { headers }, secret) {
  upstream.setHeader("flotilla-proxy", secret);
  for (const name of FORWARDING_HEADERS) {
    const value = headers[name];
    if (value !== undefined) upstream.setHeader(ORIGINAL_PREFIX + name, value);
  }
}

/**
 * A header of the node replaces one that the response has, because the node repeats the headers of the verdict.
 * @param {http.IncomingMessage} answer
 * @param {http.ServerResponse} response
 */
function copyHead({ statusCode, headersDistinct }, response) {
  for (const [name, values = []] of Object.entries(headersDistinct)) {
    if (CONNECTION_HEADERS.includes(name)) continue;
    if (name === "vary") {
      const names = [response.getHeader(name) ?? [], values].flat().join().split(/ *, */);
      response.setHeader(name, [...new Set(names)].join(", "));
    } else response.setHeader(name, values.length === 1 ? values[0] : values);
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

/**
 * @param {http.ClientRequest} upstream
 * @param {http.IncomingMessage} request
 * @param {http.ServerResponse} response
 */
function relayRequest(upstream, request, response) {
  upstream.on("response", (answer) => {
    // A middleware can respond, and call `next` nevertheless.
    if (response.headersSent) return void response.end();
    copyHead(answer, response);
    answer.on("error", () => response.destroy()).pipe(response);
  });
  request.pipe(upstream);
}

/**
 * @param {http.ClientRequest} upstream
 * @param {Duplex} client
 * @param {Buffer} head
 */
function relayUpgrade(upstream, client, head) {
  client.on("finish", () => client.destroy());
  upstream.on("response", (refusal) => {
    client.write(responseHead(refusal));
    refusal.on("error", () => client.destroy()).pipe(client);
  });
  upstream.on("upgrade", (answer, server, serverHead) => {
    server.setNoDelay(true).on("error", () => client.destroy());
    client.on("close", () => server.destroy());
    client.write(Buffer.concat([Buffer.from(responseHead(answer), "latin1"), serverHead]));
    server.write(head);
    client.pipe(server).pipe(client);
  });
  upstream.end();
}

/** @param {(Duplex | http.ServerResponse)[]} streams */
function destroyAfterGrace(streams) {
  setTimeout(() => streams.forEach((stream) => stream.destroy()), CLOSE_GRACE_MS).unref();
}

/**
 * Node.js would keep the connection open after the response, also on a closed server.
 * @param {Duplex | http.ServerResponse} client
 */
function endKeepAlive(client) {
  if (client instanceof http.ServerResponse) client.shouldKeepAlive = false;
}

class ClientProxy {
  /** @type {Set<Duplex | http.ServerResponse>} */
  #open = new Set();
  /** @type {Map<Duplex | http.ServerResponse, Listener>} the streams of `#open` that only their client would end */
  #lasting = new Map();
  /** @type {WeakSet<Listener>} The server in a child of @socket.io/sticky has connections, but never listens. */
  #listeners = new WeakSet();
  /** @type {NodeJS.Timeout | undefined} */
  #closeChecks;
  /** @type {string[]} the paths at which the engine is attached */
  #prefixes = [];
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /**
   * @param {http.Server} server to which the engine has been attached
   * @param {string} prefix
   */
  attach(server, prefix) {
    this.#prefixes.push(prefix);
    this.#intercept(server, prefix);
  }

  /** @param {http.IncomingMessage} request */
  #belowPath(request) {
    const { url = "" } = request;
    const prefix = this.#prefixes.find((prefix) => url.startsWith(prefix));
    return prefix === undefined ? queryOf(request) : url.slice(prefix.length).replace(/^\//, "");
  }

  /**
   * @param {http.IncomingMessage} request
   * @param {http.ServerResponse} response
   * @param {() => void} [runStack] gives the request to the official engine. Without it, only a copy is checked
   */
  async handleRequest(request, response, runStack) {
    // An earlier listener of the HTTP server has refused the request.
    if (response.headersSent) return;
    if (this.#belowPath(request).split("?")[0] === CHECK_PATH) return this.#answerCheck(response);
    const route = await this.#route(request, response);
    if (response.headersSent) return;
    /** @param {import("./verdicts").OwnPortRequest} [admitted] */
    const pass = (admitted) => {
      const upstream = route.open(admitted);
      if (upstream) relayRequest(upstream, request, response);
      else if (response.headersSent) response.end();
      else response.writeHead(503).end("no Flotilla node can take this request");
    };
    if (!runStack || !route.isDecidedHere) {
      // The option also covers the responses that no verdict shapes, such as 503 and those of a node of 0.2.0.
      return void this.#worker.engine.corsMiddleware(request, response, (error) => {
        if (!error) return pass();
        response.writeHead(400, { "content-type": "application/json" }).end('{"code":3,"message":"Bad request"}');
      });
    }
    attempts.set(request, {
      acceptPolling: (_request, lastStep) =>
        pass({ request, headersFor: async (id) => headerPairs(response.getHeaders(), (await lastStep(id)).headers) }),
      acceptUpgrade() {},
    });
    runStack();
  }

  /**
   * @param {http.IncomingMessage} request
   * @param {Duplex} socket
   * @param {Buffer} head
   * @param {() => void} [runStack] gives the request to the official engine. Without it, only a copy is checked
   */
  async handleUpgrade(request, socket, head, runStack) {
    socket.on("error", () => socket.destroy());
    const route = await this.#route(request, socket);
    /** @param {import("./verdicts").OwnPortRequest} [admitted] */
    const pass = (admitted) => {
      if (!socket.writable) return;
      const upstream = route.open(admitted);
      if (upstream) relayUpgrade(upstream, socket, head);
      else refuse(socket, 503);
    };
    if (!runStack || !route.isDecidedHere) return pass();
    attempts.set(request, {
      acceptPolling() {},
      acceptUpgrade: (_request, written) =>
        pass({ request, headersFor: async () => parseResponse(written)?.headers ?? [] }),
    });
    runStack();
  }

  /**
   * Waits for a node, and notes the request before the application can change it. Only the link decides the host.
   * @param {http.IncomingMessage} request
   * @param {Duplex | http.ServerResponse} client
   */
  async #route(request, client) {
    // A node trusts these headers from a worker, so no client may write them.
    for (const name of Object.keys(request.headers)) if (name.startsWith(OWN_PREFIX)) delete request.headers[name];
    const sent = { method: request.method, headers: { ...request.headers }, socket: request.socket };
    const rest = this.#belowPath(request);
    const isHandshake = request.method !== "OPTIONS" && !new URLSearchParams(queryOf(request)).get("sid");
    this.#track(client);
    this.#trackLasting(request, client);
    const address = await this.#worker.clientAddress();
    // The client's retries would reach this worker again, and keep its server from closing.
    if (!address && this.#worker.isStopped) endKeepAlive(client);
    /**
     * Opens the same request at the node.
     * @param {import("./verdicts").OwnPortRequest} [admitted]
     */
    const open = (admitted) => {
      attempts.delete(request);
      if (!address || !this.#open.has(client)) return undefined;
      const kept = admitted && this.#worker.verdicts.keepOwnPortRequest(admitted, client);
      const target = { server: address.node, path: `${address.path}/${rest}`, secret: address.secret, kept };
      return this.#repeat(sent, target, client, directOptions(address.node))?.on("error", () => client.destroy());
    };
    return { isDecidedHere: isHandshake && address !== undefined && this.#getsOwnQuestions, open };
  }

  /**
   * Whether the node will ask this worker about a handshake of its own port. If it may ask another one, the server's
   * listeners, the engine's middleware and `allowRequest` must only run there, because they can use up a ticket.
   */
  get #getsOwnQuestions() {
    const { dispatcher, standby, verdicts } = this.#worker;
    const isPlacedByKey = dispatcher?.placement === "query" || dispatcher?.placement === "cookie";
    return standby.isActive && dispatcher?.stoppedAt === 0 && !isPlacedByKey && !verdicts.hasOldNode;
  }

  /**
   * Whether the request is a handshake whose copy will pass the listeners of this server, in whichever worker is asked.
   * @param {http.Server} server
   * @param {http.IncomingMessage} request below the engine's path
   */
  #isCheckedAsCopy(server, request) {
    if (this.#getsOwnQuestions || request.socket instanceof RequestSocket) return false;
    // Copies reach only one server, and another one may have stricter listeners.
    if (server !== this.#worker.server.httpServer || request.method !== "GET") return false;
    const query = new URLSearchParams(queryOf(request));
    return this.#belowPath(request).startsWith("?") && query.has("transport") && !query.has("sid");
  }

  /** @param {http.ServerResponse} response */
  #answerCheck(response) {
    const { isActive } = this.#worker.standby;
    response.writeHead(isActive ? 200 : 503, { "cache-control": "no-store" }).end(isActive ? "active" : "not active");
  }

  /**
   * Keeps requests from the application while its worker is a standby, also from listeners that it adds later.
   * Does the same for a handshake that those listeners will get as a copy.
   * @param {http.Server} server
   * @param {string} prefix
   */
  #intercept(server, prefix) {
    const { standby } = this.#worker;
    standby.httpServer = server;
    /** @type {Function} */
    const emit = server.emit;
    /** @type {(event: string, ...args: any[]) => boolean} */
    server.emit = (event, ...args) => {
      const [request, client, head] = args;
      const isRequest = event === "request" || event === "upgrade";
      const emitHere = () => emit.call(server, event, ...args);
      if (!isRequest) return emitHere();
      if (request.url.startsWith(prefix)) {
        if (!this.#isCheckedAsCopy(server, request)) return emitHere();
        abortAtException(request, () =>
          event === "upgrade" ? this.handleUpgrade(request, client, head) : this.handleRequest(request, client),
        );
      } else {
        if (standby.isLocal(request)) return emitHere();
        abortAtException(request, () => this.#passToActive(request, client, head, emitHere));
      }
      return true;
    };
  }

  /**
   * @param {http.IncomingMessage} request
   * @param {any} client the response, or the socket of an upgrade
   * @param {Buffer | undefined} head of an upgrade
   * @param {() => void} answerHere
   */
  async #passToActive(request, client, head, answerHere) {
    const { standby } = this.#worker;
    let isOpen = true;
    const finish = () => {
      if (isOpen) standby.openRequests -= 1;
      isOpen = false;
    };
    standby.openRequests += 1;
    this.#track(client);
    if (head) this.#trackLasting(request, client);
    client.on("close", finish);
    if (head) client.on("error", () => client.destroy());
    const route = await standby.route(request);
    if (!isOpen) return void (typeof route === "object" && route.socket.destroy());
    if (head || route === "here") finish();
    // In a tick, an error of the application is an uncaught exception, as it is without this package.
    if (route === "here") {
      this.#untrack(client);
      return process.nextTick(answerHere);
    }
    // A balancer can retry this status without repeating a request that has got 503 from the application.
    const status = request.headers["flotilla-refuse-with"] === "425" ? 425 : 503;
    const giveUp = () => (head ? refuse(client, status) : client.writeHead(status).end(NO_ACTIVE_WORKER));
    if (route === "nobody") return giveUp();
    const { server, socket } = route;
    const target = { server, path: request.url ?? "/" };
    const upstream = this.#repeat(request, target, client, { createConnection: () => socket });
    if (!upstream) {
      socket.destroy();
      return giveUp();
    }
    // The request may have had its effect. A 503 would deny that, and an answer from here would run it twice.
    upstream.on("error", () => client.writableEnded || client.destroy());
    if (head) return relayUpgrade(upstream, client, head);
    upstream.setHeader("connection", "close");
    relayRequest(upstream, request, client);
  }

  /** @param {Duplex | http.ServerResponse} client */
  #track(client) {
    this.#open.add(client);
    client.on("close", () => this.#untrack(client));
  }

  /**
   * @param {http.IncomingMessage} request
   * @param {Duplex | http.ServerResponse} client
   */
  #trackLasting({ socket }, client) {
    const { server } = socket;
    if (server?.listening) this.#listeners.add(server);
    if (server && this.#listeners.has(server)) this.#lasting.set(client, server);
    if (this.#worker.isStopped) this.endClientsOfClosedServers();
  }

  /** @param {Duplex | http.ServerResponse} client */
  #untrack(client) {
    this.#open.delete(client);
    this.#lasting.delete(client);
  }

  /**
   * Called at a stop and at a signal. Shutdown code cannot disconnect the clients of other workers, so its
   * `server.close()` would wait for them for ever. Pages that a standby has passed on may finish.
   */
  endClientsOfClosedServers() {
    this.#closeChecks ??= setInterval(() => {
      const { engine, isExiting, isStarted, isStopped } = this.#worker;
      const needsChecks = isStarted ? isExiting || isStopped : this.#lasting.size > 0;
      if (!needsChecks) this.#closeChecks = void clearInterval(this.#closeChecks);
      // Until the handover ends, the worker's own clients may need these connections.
      if (!needsChecks || (isStarted && engine.clientsCount > 0)) return;
      const clients = [...this.#lasting].filter(([, server]) => !server.listening).map(([client]) => client);
      for (const client of clients) {
        this.#lasting.delete(client);
        endKeepAlive(client);
      }
      if (clients.length > 0) destroyAfterGrace(clients);
    }, CLOSE_CHECK_MS).unref();
  }

  /** Ends the requests in progress, which would keep the HTTP server from closing. */
  close() {
    for (const client of this.#open) endKeepAlive(client);
    destroyAfterGrace([...this.#open]);
  }

  /**
   * @param {Sent} request
   * @param {Target} target
   * @param {Duplex | http.ServerResponse} client
   * @param {http.RequestOptions} more says how to connect
   */
  #repeat(request, { server, path, secret, kept }, client, more) {
    const options = { ...this.#worker.options.tls, method: request.method, path, timeout: 0, ...more };
    try {
      const upstream = (server.protocol === "https:" ? https : http).request(server, options);
      // A header can be refused below, and then no caller listens.
      upstream.on("error", () => {});
      client.on("close", () => upstream.destroy());
      // Set afterwards, because TLS would compare the certificate with the client's `Host`.
      for (const [name, value] of Object.entries(forwardedHeaders(request))) upstream.setHeader(name, value);
      if (secret) addOriginalHeaders(upstream, request, secret);
      if (kept) upstream.setHeader(KEPT_HEADER, kept);
      return upstream;
    } catch {
      // The HTTP client of Node.js refuses some characters that its server accepts.
      return undefined;
    }
  }
}

exports.ClientProxy = ClientProxy;
