// With the placement "single", finds the worker that must answer an HTTP request: the one that has the clients.
"use strict";

const { hostname } = require("node:os");
const { Server: TlsServer } = require("node:tls");
const { ATTEMPT_MS } = require("./questions");
const { warnOnce } = require("./warnings");

/** @import { IncomingMessage } from "node:http" */
/**
 * @typedef {{ url: string | null, machine: string }} Address of a worker's own port
 * @typedef {URL | "here" | undefined} Destination nothing if no active worker is within reach
 */

/** A server-side event that the packages answer themselves: the active worker with its address, others with `null`. */
const ACTIVE_EVENT = "$flotilla:active";
/** Counts the workers that have passed a request on. The active worker can change on the way. */
const HOPS_HEADER = "flotilla-hops";
const MAX_HOPS = 3;
/** How long a request waits for an active worker. A failover with the default settings is shorter. */
const ACTIVE_WAIT_MS = 10_000;
/** Only a link tells the placement. Requests wait for the first one until this long after the start. */
const FIRST_LINK_WAIT_MS = 5000;
const ASK_INTERVAL_MS = 100;
const ADDRESS_FIX = "Set FLOTILLA_WORKER_URL of each worker to an address at which the others reach its own HTTP port";

/** @param {string} host */
const isLoopback = (host) => host.startsWith("127.") || host === "[::1]";

class Standby {
  /** @type {import("node:net").Server | undefined} */
  httpServer;
  /** The requests that wait for the active worker, or for its answer. */
  openRequests = 0;
  /** @type {boolean | undefined} by the last link */
  #isSingle;
  #startedAt = -Infinity;
  /** @type {Map<(destination: Destination) => void, number>} the waiting requests, and their deadlines */
  #waiting = new Map();
  /** @type {NodeJS.Timeout | undefined} */
  #ticks;
  #worker;

  /** @param {import("./worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  started() {
    this.#startedAt = performance.now();
  }

  /** @param {import("./link").Welcome} welcome */
  linked({ placement }) {
    this.#isSingle = placement === "single";
    if (this.#waiting.size > 0) this.#tick();
  }

  /** The result of the check for load balancers. */
  get isActive() {
    return this.#worker.link !== undefined && this.#answersItself;
  }

  get #answersItself() {
    if (this.#isSingle === undefined)
      return !this.#worker.isStarted || performance.now() - this.#startedAt > FIRST_LINK_WAIT_MS;
    return !this.#isSingle || this.#worker.hasSingleKey;
  }

  /** @param {IncomingMessage} request */
  isLocal({ url = "", method, headers }) {
    if (this.#answersItself || this.#worker.options.localPaths.some((path) => url.startsWith(path))) return true;
    // A probe of Kubernetes asks about this process.
    return method === "GET" && /^kube-probe\//.test(headers["user-agent"] ?? "") && !headers["x-forwarded-for"];
  }

  /** @returns {Address | null} the answer to `ACTIVE_EVENT` */
  answer() {
    return this.#worker.hasSingleKey ? { url: this.#ownUrl(), machine: hostname() } : null;
  }

  #ownUrl() {
    const { options, link } = this.#worker;
    if (options.workerUrl) return new URL(options.workerUrl).origin;
    const bound = this.httpServer?.address();
    if (!bound || typeof bound === "string") return null;
    const host = ["::", "0.0.0.0"].includes(bound.address) ? link?.localAddress : bound.address;
    const scheme = this.httpServer instanceof TlsServer ? "https" : "http";
    return host ? `${scheme}://${host.includes(":") ? `[${host}]` : host}:${bound.port}` : null;
  }

  /**
   * Asks anew for each request, so that none goes to a worker that has stopped or hangs. Requests that wait together
   * share a question.
   * @param {IncomingMessage} request
   * @returns {Promise<Destination>}
   */
  async find({ headers }) {
    const hops = Number(headers[HOPS_HEADER]) || 0;
    if (hops >= MAX_HOPS) return undefined;
    headers[HOPS_HEADER] = String(hops + 1);
    return new Promise((resolve) => {
      this.#waiting.set(resolve, performance.now() + ACTIVE_WAIT_MS);
      if (this.#ticks) return;
      this.#ticks = setInterval(() => this.#tick(), ASK_INTERVAL_MS).unref();
      this.#tick();
    });
  }

  #tick() {
    const { link, questions, isStarted } = this.#worker;
    if (this.#answersItself) return this.#settle("here");
    this.#settle(undefined, isStarted ? performance.now() : Infinity);
    if (!link || this.#waiting.size === 0) return;
    const ask = questions.ask({ answer: ([address]) => address && this.#settle(this.#read(address)) }, ATTEMPT_MS);
    link.send("server_emit", "/", [ACTIVE_EVENT], ask);
  }

  /**
   * @param {Destination} destination
   * @param {number} until the latest deadline of the requests that get it
   */
  #settle(destination, until = Infinity) {
    for (const [resolve, deadline] of this.#waiting) {
      if (deadline > until) return;
      this.#waiting.delete(resolve);
      resolve(destination);
    }
    this.#ticks = void clearInterval(this.#ticks);
  }

  /**
   * @param {Address} address
   * @returns {Destination}
   */
  #read({ url, machine }) {
    const isNear = machine === hostname();
    if (isNear && url === this.#ownUrl()) {
      warnOnce(
        "shared port",
        "This standby has no port apart from that of the active worker, so it answers HTTP from its own memory. Give each worker its own port",
      );
      return "here";
    }
    if (url && URL.canParse(url) && (isNear || !isLoopback(new URL(url).hostname))) return new URL(url);
    warnUnreachable(`it listens on ${url ?? "no TCP port"} of ${machine}`);
    return undefined;
  }
}

/** @param {string} cause */
function warnUnreachable(cause) {
  warnOnce("active worker", `This standby cannot pass a request on to the active worker: ${cause}. ${ADDRESS_FIX}`);
}

module.exports = { ACTIVE_EVENT, Standby, warnUnreachable };
