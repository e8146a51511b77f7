// Gives a copy of a request to the application's HTTP server, and reads the outcome from the stream of that copy.
"use strict";

const { ServerResponse } = require("node:http");
const { attempts, reportException } = require("./attempts");
const { RequestSocket, createRequest } = require("./request");
const { parseResponse } = require("./response");
const { clearTimeout, setImmediate, setTimeout } = require("../timers");
const { printOnce } = require("../warnings");

/** @import { IncomingMessage } from "node:http" */
/** @import { Attempt, LastStep } from "./attempts" */
/** @import { Engine } from "../sockets/engine" */
/** @import { LocalEnd, RequestDetails } from "./request" */
/**
 * @typedef {object} Details of an outcome
 * @property {boolean} isAdmitted
 * @property {string} [forbidden] the message of a refusal by `allowRequest`
 * @typedef {import("./response").Response & Details} Outcome
 */

/** The official client gives a handshake up after 20 s. */
const RESPONSE_TIMEOUT_MS = 25_000;
const NO_RESPONSE =
  `The application has not responded to a handshake within ${RESPONSE_TIMEOUT_MS / 1000} s, so the client must try again. ` +
  "Check io.engine.use, allowRequest, the session store, and the listeners of the HTTP server";
/** A node takes 64 KiB of headers, and as much of body. */
const MAX_BODY_BYTES = 64 * 1024;
const MAX_RESPONSE_BYTES = 4 * MAX_BODY_BYTES;
const NO_BODY = Buffer.alloc(0);

/**
 * A node can have another path than the application. And no client may reach the application's other routes.
 * @param {string} url
 * @param {string} prefix the path of the engine
 */
function urlBelow(url, prefix) {
  const [path] = url.split("?", 1);
  return path.startsWith(prefix) && !/(\.|%2e){2}/i.test(path) ? url : prefix + url.slice(path.length);
}

/** @implements {Attempt} */
class RequestCopy {
  /** Whether the request is that of an open connection. */
  isStored = false;
  /** @type {ServerResponse | undefined} nothing for an upgrade */
  #response;
  /** @type {Buffer[]} */
  #written = [];
  /** Whether the response on the stream is the one with which the engine accepts the client. */
  #isAccepted = false;
  /** @type {string | undefined} */
  #forbidden;
  /** @type {((outcome: Outcome) => void) | undefined} nothing once there is an outcome */
  #resolve;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  #id;
  #server;
  #stream;
  #engine;

  /**
   * @param {RequestDetails & { id: string }} details
   * @param {LocalEnd} local
   * @param {Engine} engine
   */
  constructor(details, local, engine) {
    this.#id = details.id;
    this.#server = local.server;
    this.#engine = engine;
    this.#stream = new RequestSocket(details, local);
    this.request = createRequest(details, this.#stream);
    if (local.server) this.request.url = urlBelow(details.url, engine.prefix);
  }

  /** @returns {Promise<Outcome>} */
  run(timeoutMs = RESPONSE_TIMEOUT_MS) {
    const { promise, resolve } = Promise.withResolvers();
    this.#resolve = resolve;
    attempts.set(this.#stream, this);
    RequestSocket.listen(this.#stream, this);
    try {
      if (this.#isUpgrade()) this.#emitUpgrade();
      else this.#emitRequest();
    } catch (error) {
      reportException("A listener of the HTTP server", error);
      this.#stream.destroy();
    }
    this.#timer = setTimeout(() => this.#giveUp(), timeoutMs).unref();
    if (!this.#resolve) clearTimeout(this.#timer);
    return promise;
  }

  /** Node.js treats an upgrade as an ordinary request unless its server wants it. */
  #isUpgrade() {
    const { headers } = this.request;
    if (!headers.upgrade || !/upgrade/i.test(headers.connection ?? "")) return false;
    // Without that transport, the engine has no listener for `upgrade`.
    if (this.isStored && !this.#engine.opts.transports?.includes("websocket")) return false;
    /** @type {any} */
    const server = this.#server;
    return !server || (server.shouldUpgradeCallback?.(this.request) ?? server.listenerCount("upgrade") > 0);
  }

  #emitUpgrade() {
    const request = Object.assign(this.request, { upgrade: true });
    if (this.#server) this.#server.emit("upgrade", request, this.#stream, NO_BODY);
    else this.#engine.handleUpgrade(request, this.#stream, NO_BODY);
  }

  #emitRequest() {
    const response = (this.#response = new ServerResponse(this.request));
    response.sendDate = false;
    response.assignSocket(/** @type {any} */ (this.#stream));
    response.on("finish", () => {
      this.#settle();
      this.#closeResponse(response);
    });
    if (this.#server) this.#server.emit("request", this.request, response);
    else this.#engine.handleRequest(this.request, response);
  }

  /**
   * An HTTP server does the same after each response.
   * @param {ServerResponse} response
   */
  #closeResponse(response) {
    response.detachSocket(/** @type {any} */ (this.#stream));
    this.request.resume();
    queueMicrotask(() => response.emit("close"));
  }

  /** @param {Buffer} bytes that the application has written to the stream */
  write(bytes) {
    if (this.#stream.bytesWritten <= MAX_RESPONSE_BYTES + bytes.length) this.#written.push(bytes);
    // A listener for `upgrade` may leave the stream open behind its response.
    if (!this.#response && !this.#isAccepted) setImmediate(() => this.#parse() && this.#settle());
  }

  /** The application has ended or destroyed the stream. */
  close() {
    this.#isAccepted = false;
    this.#settle();
  }

  /** @param {string} message */
  noteForbidden(message) {
    this.#forbidden = message;
  }

  /**
   * @param {IncomingMessage} request
   * @param {LastStep} lastStep
   */
  async acceptPolling(request, lastStep) {
    /** @type {ServerResponse} */
    const response = /** @type {any} */ (request).res;
    const { headers, body } = await lastStep(this.#id);
    if (response.headersSent) return void response.end();
    this.#isAccepted = true;
    if (this.isStored && this.#response) {
      // No client gets this response. At its end, session middleware would save a new session for a guest.
      this.#settle({ status: 200, headers: [], body: NO_BODY });
      return this.#closeResponse(this.#response);
    }
    response.writeHead(200, headers);
    response.end(body);
    // This saves the wait for `finish`.
    if (this.#response?.writableEnded) this.#settle();
  }

  /**
   * @param {IncomingMessage} _request
   * @param {Buffer} head
   */
  acceptUpgrade(_request, head) {
    this.#isAccepted = this.#stream.bytesWritten === 0;
    this.#stream.write(head);
    // A later listener of the same event can still refuse the client.
    queueMicrotask(() => {
      this.#isAccepted &&= this.#stream.writable && this.#stream.bytesWritten === head.length;
      this.#settle();
    });
  }

  #giveUp() {
    printOnce("no response", NO_RESPONSE);
    this.#isAccepted = false;
    this.#settle({ status: 504, headers: [], body: NO_BODY });
    this.#stream.destroy();
  }

  #parse() {
    return parseResponse(this.#written.length === 1 ? this.#written[0] : Buffer.concat(this.#written));
  }

  /** @param {import("./response").Response} [given] replaces what is on the stream */
  #settle(given) {
    const resolve = this.#resolve;
    if (!resolve) return;
    this.#resolve = undefined;
    clearTimeout(this.#timer);
    attempts.delete(this.#stream);
    RequestSocket.listen(this.#stream, undefined);
    const response = given ?? this.#parse();
    const isAdmitted = this.#isAccepted && (response?.status === 200 || response?.status === 101);
    const forbidden = this.#forbidden;
    if (!isAdmitted && !this.#response) this.#stream.destroy();
    // A WebSocket that the application has closed again, or has accepted itself, is no response for the client.
    if (!response || (response.status === 101 && !isAdmitted))
      return resolve({ status: 400, headers: [], body: NO_BODY, isAdmitted, forbidden });
    const isWhole = response.body.length <= MAX_BODY_BYTES && this.#stream.bytesWritten <= MAX_RESPONSE_BYTES;
    resolve({ ...response, body: isWhole ? response.body : NO_BODY, isAdmitted, forbidden });
  }
}

module.exports = { RequestCopy };
