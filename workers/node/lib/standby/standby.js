// With the placement "single", finds the worker that must answer an HTTP request: the one that has the clients.
"use strict";

const { hostname } = require("node:os");
const { Server: TlsServer } = require("node:tls");
const { ActivePort, TlsError } = require("./active-port");
const { ATTEMPT_MS } = require("../calls/questions");
const { exitAtOnce } = require("./takeover");
const { clearInterval, delay, performance, setInterval } = require("../timers");
const { warnOnce } = require("../warnings");

/** @import { IncomingMessage } from "node:http" */
/**
 * @typedef {{ url: string | null, machine: string, stopping?: boolean }} Address of a worker's own port
 * @typedef {{ kind: string, reason: string }} Obstacle why a standby responds with 503. Each `kind` gets one warning
 * @typedef {ActivePort | Obstacle | "here" | "nobody"} Destination
 */

/** A server-side event that the packages answer themselves: the active worker with its address, others with `null`. */
const ACTIVE_EVENT = "$flotilla:active";
/** Counts the workers that have passed a request on. The active worker can change on the way. */
const HOPS_HEADER = "flotilla-hops";
const MAX_HOPS = 3;
/** How long the active worker may be missing before requests stop waiting. A failover with the default settings is shorter. */
const ACTIVE_WAIT_MS = 10_000;
/** The same without a link. In this time, a worker reaches another node if there is one. */
const LINK_WAIT_MS = 2000;
/** The same for an active worker whose port is closed. It may be about to hand over. */
const PORT_WAIT_MS = 2000;
/** The same at a worker that has handed over. A balancer's retry then finds its port closed. */
const STOPPED_WAIT_MS = 200;
/** Only a link tells the placement. Requests wait for the first one until this long after the start. */
const FIRST_LINK_WAIT_MS = 5000;
const ASK_INTERVAL_MS = 100;
const ADDRESS_FIX = "Set FLOTILLA_WORKER_URL of each worker to an address at which the others reach its own HTTP port";
/** Scrapers and health checks ask these paths about one process. */
const PROCESS_PATHS = /^\/(healthz|metrics)\/?(\?|$)/;

const NO_ACTIVE_WORKER = {
  kind: "no active worker",
  reason: "no worker reports that it is active. Check the nodes and the active worker",
};
const SHARED_PORT =
  "this standby exits, because it shares its port with the active worker, and could not pass requests on. " +
  "Give each worker its own port, or run one process per port";

/** @param {string} cause */
const unreachable = (cause) => ({
  kind: "active worker",
  reason: `it cannot pass a request on to the active worker: ${cause}. ${ADDRESS_FIX}`,
});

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
  /** Whether the link has brought a lease. Only a node with a quorum gives one. */
  #hasLease = false;
  #leaseEndedAt = -Infinity;
  #hasListened = false;
  #isRestarting = false;
  /** @type {ActivePort | Obstacle | "here"} */
  #lastActive = NO_ACTIVE_WORKER;
  /** @type {number | undefined} since when `#lastActive` is unconfirmed. All requests share this clock, so an outage has one wait */
  #missingSince;
  /** @type {Set<{ began: number, resolve(destination: Destination): void }>} */
  #waiting = new Set();
  /** @type {NodeJS.Timeout | undefined} */
  #ticks;
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  started() {
    this.#startedAt = performance.now();
  }

  /** @param {import("../link/frames").Welcome} welcome */
  linked(welcome) {
    this.#isSingle = welcome.placement === "single";
    if (this.#waiting.size > 0) this.#tick();
  }

  /** Learns the active worker before a request needs it, because nobody can be asked in an outage. */
  leased() {
    if (!this.#isSingle) return;
    if (!this.#hasLease) {
      this.#hasLease = true;
      // The cluster may choose another worker now, so requests wait as at a handover.
      if (this.#lastActive !== NO_ACTIVE_WORKER) this.#missingSince = undefined;
      this.#doubt();
    }
    if (this.#worker.hasSingleKey) return this.#confirm("here");
    if (this.#lastActive === "here") this.#doubt();
    if (this.#missingSince !== undefined && !this.#answersItself) this.#ask();
  }

  workersChanged() {
    this.#doubt();
  }

  refuseRequests() {
    this.#isRestarting = true;
    this.#tick();
  }

  unlinked() {
    if (this.#hasLease) this.#leaseEndedAt = performance.now();
    this.#hasLease = false;
    this.#doubt();
    if (this.#worker.isStopped && this.#lastActive instanceof ActivePort) this.#lastActive.isAbandoned = true;
  }

  /** The result of the check for load balancers. */
  get isActive() {
    return this.#worker.link?.isLingering === false && (!this.#isSingle || this.hasLeasedKey);
  }

  get hasLeasedKey() {
    return Boolean(this.#isSingle && this.#worker.hasSingleKey && this.#worker.link?.hasLease);
  }

  get #answersItself() {
    if (this.#isSingle !== undefined) return !this.#isSingle || this.hasLeasedKey;
    const { isStarted, options } = this.#worker;
    return !isStarted || (!options.expectsStandbys && performance.now() - this.#startedAt > FIRST_LINK_WAIT_MS);
  }

  /** @param {IncomingMessage} request */
  isLocal({ url = "", method, headers }) {
    const { localPaths } = this.#worker.options;
    if (this.#answersItself || localPaths.some((path) => url.startsWith(path))) return true;
    // A request that has come through a proxy asks about the application, not about this process.
    if (headers["x-forwarded-for"] || (method !== "GET" && method !== "HEAD")) return false;
    return /^kube-probe\//.test(headers["user-agent"] ?? "") || (localPaths.length === 0 && PROCESS_PATHS.test(url));
  }

  /** @returns {Address | null} the answer to `ACTIVE_EVENT` */
  answer() {
    if (!this.#worker.hasSingleKey) return null;
    this.#confirm("here");
    // A worker that has closed its port is about to stop. Standbys wait for the next one.
    if (this.httpServer?.listening) this.#hasListened = true;
    else if (this.#hasListened) return null;
    return { url: this.#ownUrl(), machine: hostname(), stopping: this.#worker.isStopped };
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
   * Connects to the worker that must answer. It sends nothing, so a further attempt cannot run the request twice.
   * @param {IncomingMessage} request
   * @returns {Promise<{ server: URL, socket: import("node:net").Socket } | "here" | "nobody">}
   */
  async route({ headers }) {
    const began = performance.now();
    const hops = Number(headers[HOPS_HEADER]) || 0;
    for (;;) {
      const destination = await this.#find(began);
      if (typeof destination === "string") return destination;
      if (!(destination instanceof ActivePort)) return this.#refuse(destination);
      if (hops >= MAX_HOPS) return "nobody";
      try {
        const socket = await destination.connect();
        headers[HOPS_HEADER] = String(hops + 1);
        return { server: destination.url, socket };
      } catch (/** @type {any} */ error) {
        if (error instanceof TlsError || !this.#expectsSuccessor(destination, began))
          return this.#refuse(unreachable(`${destination.url.origin}: ${error.message || error.code}`));
      }
      await delay(ASK_INTERVAL_MS);
    }
  }

  /**
   * @param {Obstacle} obstacle
   * @returns {"nobody"}
   */
  #refuse({ kind, reason }) {
    warnOnce(kind, `This worker responds to HTTP requests with 503, because ${reason}`);
    return "nobody";
  }

  /**
   * Whether a request waits for another worker, after it has failed to connect.
   * @param {ActivePort} port
   * @param {number} began
   */
  #expectsSuccessor({ failingSince }, began) {
    const now = performance.now();
    if (now - Math.min(began, failingSince, this.#missingSince ?? now) >= ACTIVE_WAIT_MS) return false;
    return this.#hasLease ? now - failingSince < PORT_WAIT_MS : this.#worker.isStarted;
  }

  /**
   * Asks anew for each request, so that none goes to a worker that has stopped or hangs. Requests that wait together
   * share a question.
   * @param {number} began
   * @returns {Destination | Promise<Destination>}
   */
  #find(began) {
    return (
      this.#withoutAnswer(began) ??
      new Promise((resolve) => {
        this.#waiting.add({ began, resolve });
        if (this.#ticks) return;
        this.#ticks = setInterval(() => this.#tick(), ASK_INTERVAL_MS).unref();
        this.#ask();
      })
    );
  }

  /**
   * @param {number} began
   * @returns {Destination | undefined} nothing while the request must wait for the active worker's answer
   */
  #withoutAnswer(began) {
    if (this.#answersItself) return "here";
    if (this.#isRestarting) return "nobody";
    if (this.#isSingle === undefined)
      return performance.now() - this.#startedAt > FIRST_LINK_WAIT_MS ? NO_ACTIVE_WORKER : undefined;
    const waited = performance.now() - Math.min(began, this.#doubt());
    if (!this.#worker.isStarted) {
      // This worker has handed over, and can no longer ask who has its clients.
      if (this.#lastActive !== "here") return this.#lastActive;
      return performance.now() - began < STOPPED_WAIT_MS ? undefined : "nobody";
    }
    if (this.#hasLease) return waited < ACTIVE_WAIT_MS ? undefined : NO_ACTIVE_WORKER;
    const mayLinkSoon = Math.min(waited, performance.now() - this.#leaseEndedAt) < LINK_WAIT_MS;
    if (mayLinkSoon && waited < ACTIVE_WAIT_MS) return undefined;
    return this.#lastActive === "here" ? NO_ACTIVE_WORKER : this.#lastActive;
  }

  #doubt() {
    return (this.#missingSince ??= performance.now());
  }

  /** @param {ActivePort | Obstacle | "here"} active */
  #confirm(active) {
    if (this.#lastActive instanceof ActivePort) this.#lastActive.isAbandoned = this.#lastActive !== active;
    this.#lastActive = active;
    this.#missingSince = undefined;
    if (active !== "here" || this.hasLeasedKey) this.#settle(() => active);
  }

  #tick() {
    this.#settle((began) => this.#withoutAnswer(began));
    if (this.#waiting.size > 0) this.#ask();
  }

  #ask() {
    const { link, questions } = this.#worker;
    if (!link) return;
    /** @param {(Address | null)[]} values */
    const answer = ([address]) => {
      if (!address) return;
      if (this.#worker.hasSingleKey) return;
      const isShared = address.url !== null && address.url === this.#ownUrl() && address.machine === hostname();
      if (!isShared) this.#confirm(this.#read(address));
      else if (!address.stopping) exitAtOnce(1, SHARED_PORT);
    };
    link.send("server_emit", "/", [ACTIVE_EVENT], questions.ask({ answer }, ATTEMPT_MS));
  }

  /** @param {(began: number) => Destination | undefined} decide */
  #settle(decide) {
    for (const request of this.#waiting) {
      const destination = decide(request.began);
      if (!destination) continue;
      this.#waiting.delete(request);
      request.resolve(destination);
    }
    if (this.#waiting.size === 0) this.#ticks = void clearInterval(this.#ticks);
  }

  /**
   * @param {Address} address
   * @returns {ActivePort | Obstacle}
   */
  #read({ url, machine }) {
    const isNear = machine === hostname();
    const server = url && URL.canParse(url) ? new URL(url) : undefined;
    if (!server || (!isNear && isLoopback(server.hostname)))
      return unreachable(`it listens on ${url ?? "no TCP port"} of ${machine}`);
    const last = this.#lastActive;
    if (last instanceof ActivePort && last.url.href === server.href) return last;
    return new ActivePort(server, this.#worker.options.tls);
  }
}

exports.ACTIVE_EVENT = ACTIVE_EVENT;
exports.Standby = Standby;
