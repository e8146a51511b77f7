// Answers a node's `request` with the response of the application's own server, and finds the request of each connection.
"use strict";

const { randomUUID } = require("node:crypto");
const { reportException } = require("./attempts");
const { connectionOptions } = require("./connection-options");
const { KeptRequests } = require("./kept-requests");
const { parserLimits } = require("../process/parsers");
const { RequestCopy } = require("./request-copy");
const { printOnce } = require("../warnings");

/** @import { IncomingMessage } from "node:http" */
/** @import { ConnectionDetails } from "../sockets/engine" */
/** @import { LocalEnd, RequestDetails } from "./request" */
/** @import { Outcome } from "./request-copy" */
/**
 * @typedef {RequestDetails & { id: string, origin_allowed?: boolean, kept?: string }} Question the frame `request`
 * @typedef {{ request: IncomingMessage, headersFor(id: string): Promise<[string, string][]> }} OwnPortRequest
 *   a handshake that the application has admitted at its own port
 */

/** Names the worker's link and the token of an `OwnPortRequest`. */
const KEPT_HEADER = "flotilla-kept";
const OLD_NODE =
  "A node of version 0.2.0 applies only its own settings to a handshake, and not the application's options, cookies and CORS headers. " +
  "Keep those settings until all nodes are upgraded";

class Verdicts {
  /** Whether the last question came from a node of 0.2.0, which asks any worker about a request of the own port. */
  hasOldNode = false;
  keptRequests = new KeptRequests();
  /** @type {unknown} the node's setting */
  connectTimeoutMs;
  /** @type {Map<string, OwnPortRequest>} by token */
  #ownPortRequests = new Map();
  /** @type {ReturnType<typeof parserLimits> | undefined} */
  #parserLimits;
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /**
   * Keeps a request until the node asks about it.
   * @param {OwnPortRequest} admitted
   * @param {import("node:events").EventEmitter} client its response, or the socket of its upgrade
   * @returns {string} the value of `KEPT_HEADER`
   */
  keepOwnPortRequest(admitted, client) {
    const token = randomUUID();
    this.#ownPortRequests.set(token, admitted);
    client.once("close", () => this.#ownPortRequests.delete(token));
    return `${this.#worker.dispatcher?.linkId} ${token}`;
  }

  /**
   * @param {Question} question
   * @param {LocalEnd} local
   * @returns {Promise<object | string>} the value of `verdict`
   */
  async answer(question, local) {
    const isOldNode = (this.hasOldNode = question.origin_allowed === undefined);
    const { request, ...outcome } = await this.#decide(question, local);
    const options = connectionOptions(
      this.#worker,
      (this.#parserLimits ??= parserLimits(this.#worker.givenOptions.parser)),
    );
    if (isOldNode && Object.keys(options).length > 0) printOnce("old node", OLD_NODE);
    const { isAdmitted, status, headers, body, forbidden } = outcome;
    if (isAdmitted) {
      this.keptRequests.keep(question.id, request, options.connect_timeout_ms ?? this.connectTimeoutMs);
      return { keeps_request: true, headers, options };
    }
    if (isOldNode) return forbidden ?? "Bad request";
    const scope = forbidden !== undefined && { all_namespaces: true, message: forbidden };
    return { status, headers, body: body.toString("base64"), options, ...scope };
  }

  /**
   * @param {Question} question
   * @param {LocalEnd} local
   * @returns {Promise<Outcome & { request: IncomingMessage }>}
   */
  async #decide(question, local) {
    const token = question.kept ?? question.headers[KEPT_HEADER]?.split(" ").at(-1) ?? "";
    const admitted = this.#ownPortRequests.get(token);
    if (!admitted) return this.#runCopy(question, local);
    this.#ownPortRequests.delete(token);
    const { request } = admitted;
    const body = Buffer.alloc(0);
    try {
      return { request, isAdmitted: true, status: 200, headers: await admitted.headersFor(question.id), body };
    } catch (error) {
      reportException("A listener of io.engine", error);
      return { request, isAdmitted: false, status: 400, headers: [], body };
    }
  }

  /**
   * @param {RequestDetails & { id: string }} details
   * @param {LocalEnd} local
   */
  async #runCopy(details, local) {
    const copy = new RequestCopy(details, local, this.#worker.engine);
    const outcome = await copy.run();
    return { ...outcome, request: copy.request };
  }

  /**
   * Returns the request that this worker has admitted for a connection. If it has none, `admit` lets the application
   * decide again on the stored request, and discards the response.
   * @param {ConnectionDetails} details
   * @param {LocalEnd} local
   * @returns {{ request: IncomingMessage, admit(): boolean | Promise<boolean> }}
   */
  requestOf(details, local) {
    const kept = details.request_id === undefined ? undefined : this.keptRequests.take(details.request_id);
    // A listener for `upgrade` can close a WebSocket that the engine has already accepted.
    if (kept) return { request: kept, admit: () => !(/** @type {any} */ (kept).upgrade && kept.socket.destroyed) };
    const copy = new RequestCopy(details, local, this.#worker.engine);
    copy.isStored = true;
    return { request: copy.request, admit: async () => (await copy.run()).isAdmitted };
  }
}

exports.KEPT_HEADER = KEPT_HEADER;
exports.Verdicts = Verdicts;
