// Keeps the request of a handshake until its connection arrives, if `allowRequest` has put values on it.
"use strict";

const { performance, setTimeout } = require("./timers");
const { printOnce } = require("./warnings");

/** @import { IncomingMessage } from "node:http" */
/** @typedef {{ request: IncomingMessage, addedKeys: (string | symbol)[], input: RequestInput }} KeptRequest */
/** @typedef {{ url: string, headers: object, _query: object }} RequestInput what the client has sent */

/** Beyond this number, the oldest request is dropped. */
const MAX_REQUESTS = 10_000;
/**
 * Up to this many of the dropped requests stay nevertheless. The client of a dropped request repeats its handshake, and
 * so drops the next request. If all were dropped, no client of a large burst might ever connect.
 */
const MAX_SPARED = 5000;
const DEFAULT_CONNECT_TIMEOUT_MS = 45_000;
/** A request is kept this much longer than its client has for the first CONNECT. */
const AGE_MARGIN_MS = 15_000;
const EXPIRY_INTERVAL_MS = 5000;

function warnOfLostValues() {
  printOnce(
    "lost request",
    "socket.request lacks the values that allowRequest has put on the request, because this worker does not have that request, " +
      "as with placement, a late first namespace or a seamless handover. " +
      "Set them in a middleware of io.engine.use, which runs in each worker that serves the connection",
  );
}

/**
 * @param {any} object
 * @returns {() => boolean} whether a key has been added or assigned since
 */
function watchEntries(object) {
  const before = { ...object };
  return () => Object.keys(object).some((key) => !Object.hasOwn(before, key) || before[key] !== object[key]);
}

/**
 * @param {any} request
 * @returns {() => boolean} whether values have been put on the request since, or on its headers, query or socket
 */
function watchRequest(request) {
  const keyCount = Reflect.ownKeys(request).length;
  const prototype = Object.getPrototypeOf(request);
  const parts = [request, request.headers, request._query, request.socket].map(watchEntries);
  return () =>
    Reflect.ownKeys(request).length !== keyCount ||
    Object.getPrototypeOf(request) !== prototype ||
    parts.some((hasChanged) => hasChanged());
}

/** @type {(request: any) => RequestInput} */
const inputOf = ({ url, headers, _query }) => ({ url, headers: { ...headers }, _query: { ..._query } });

/**
 * Repeats the changes from `before` to `after` in those entries of `target` that are still as before.
 * @type {(target: any, before: any, after: any) => void}
 */
function repeatChanges(target, before, after) {
  for (const key of Object.keys({ ...before, ...after })) {
    if (before[key] === after[key] || target[key] !== before[key]) continue;
    if (key in after) target[key] = after[key];
    else delete target[key];
  }
}

/**
 * The check has seen only the last value of a repeated parameter. The connection's query has all of them.
 * @param {KeptRequest} kept
 * @param {object} query
 */
function completeQuery({ request, input }, query) {
  repeatChanges(/** @type {any} */ (request)._query, input._query, query);
  input._query = query;
}

/**
 * Runs the middleware of `io.engine.use` without the check's values, as on npm's server, where it comes first.
 * Otherwise express-session would skip its work. A key that both set gets the middleware's value, as in other workers.
 * @template T
 * @param {KeptRequest} kept
 * @param {() => Promise<T>} runMiddlewares
 */
async function withoutAddedKeys({ request, addedKeys, input }, runMiddlewares) {
  const checked = inputOf(request);
  const restored = Object.assign(request, inputOf(input));
  const descriptors = new Map(addedKeys.map((key) => [key, Object.getOwnPropertyDescriptor(request, key)]));
  for (const key of addedKeys) Reflect.deleteProperty(request, key);
  const outcome = await runMiddlewares();
  repeatChanges(restored.headers, input.headers, checked.headers);
  repeatChanges(restored._query, input._query, checked._query);
  if (restored.url === input.url) restored.url = checked.url;
  for (const [key, descriptor] of descriptors)
    if (descriptor && !Object.hasOwn(request, key)) Reflect.defineProperty(request, key, descriptor);
  return outcome;
}

class KeptRequests {
  /** @type {Map<string, KeptRequest & { keptAt: number }>} the oldest first */
  #requests = new Map();
  /** @type {Map<string, KeptRequest & { keptAt: number }>} see `MAX_SPARED` */
  #spared = new Map();
  /** @type {Set<string>} the ids of the last requests that have expired */
  #expired = new Set();
  #dropCount = 0;
  #maxAgeMs = DEFAULT_CONNECT_TIMEOUT_MS + AGE_MARGIN_MS;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /** @param {unknown} connectTimeoutMs the node's `socketio.connect_timeout` */
  outlast(connectTimeoutMs) {
    this.#maxAgeMs = Math.max(Number(connectTimeoutMs) || 0, DEFAULT_CONNECT_TIMEOUT_MS) + AGE_MARGIN_MS;
  }

  /**
   * @param {string} id
   * @param {KeptRequest} kept
   */
  keep(id, kept) {
    this.#requests.set(id, { ...kept, keptAt: performance.now() });
    if (this.#requests.size > MAX_REQUESTS) this.#dropOldest();
    this.#scheduleExpiry();
  }

  /** Spares every second request, so that abandoned handshakes take longer to fill the reserve. */
  #dropOldest() {
    const [[id, kept]] = this.#requests;
    this.#requests.delete(id);
    this.#dropCount += 1;
    if (this.#dropCount % 2 === 0 && this.#spared.size < MAX_SPARED) this.#spared.set(id, kept);
  }

  /** @param {string} id */
  take(id) {
    const kept = this.#requests.get(id) ?? this.#spared.get(id);
    this.#requests.delete(id);
    this.#spared.delete(id);
    return kept;
  }

  /** @param {number} now */
  expire(now) {
    for (const requests of [this.#spared, this.#requests]) {
      for (const [id, { keptAt }] of requests) {
        if (now - keptAt < this.#maxAgeMs) break;
        requests.delete(id);
        this.#expired.add(id);
      }
    }
    for (const id of this.#expired) {
      if (this.#expired.size <= MAX_REQUESTS) break;
      this.#expired.delete(id);
    }
  }

  /**
   * If such a connection still arrives, it has been in a namespace that its node serves.
   * @param {string | undefined} id
   */
  hasExpired(id) {
    return id !== undefined && this.#expired.has(id);
  }

  #scheduleExpiry() {
    if (this.#timer) return;
    this.#timer = setTimeout(() => {
      this.#timer = undefined;
      this.expire(performance.now());
      if (this.#requests.size + this.#spared.size > 0) this.#scheduleExpiry();
    }, EXPIRY_INTERVAL_MS).unref();
  }
}

module.exports = { KeptRequests, completeQuery, inputOf, warnOfLostValues, watchRequest, withoutAddedKeys };
