// Keeps the request of a handshake until its connection arrives, if `allowRequest` has put values on it.
"use strict";

const { performance, setTimeout } = require("./timers");

/** @import { IncomingMessage } from "node:http" */
/** @typedef {{ request: IncomingMessage, addedKeys: (string | symbol)[], input: RequestInput }} KeptRequest */
/** @typedef {{ url: string, headers: object, _query: object }} RequestInput what the client has sent */

/** Beyond this number, the oldest request is dropped. */
const MAX_REQUESTS = 10_000;
const DEFAULT_CONNECT_TIMEOUT_MS = 45_000;
/** A request is kept this much longer than its client has for the first CONNECT. */
const AGE_MARGIN_MS = 15_000;
const EXPIRY_INTERVAL_MS = 5000;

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
 * Call it before the check.
 * @param {IncomingMessage} request
 * @returns {() => KeptRequest} for after the check
 */
function beforeCheck(request) {
  const ownKeys = Reflect.ownKeys(request);
  const input = inputOf(request);
  return () => ({ request, addedKeys: Reflect.ownKeys(request).filter((key) => !ownKeys.includes(key)), input });
}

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
    const [oldest] = this.#requests.keys();
    if (this.#requests.size > MAX_REQUESTS) this.#requests.delete(oldest);
    this.#scheduleExpiry();
  }

  /** @param {string} id */
  take(id) {
    const kept = this.#requests.get(id);
    this.#requests.delete(id);
    return kept;
  }

  /** @param {number} now */
  expire(now) {
    for (const [id, { keptAt }] of this.#requests) {
      if (now - keptAt < this.#maxAgeMs) break;
      this.#requests.delete(id);
    }
  }

  #scheduleExpiry() {
    if (this.#timer) return;
    this.#timer = setTimeout(() => {
      this.#timer = undefined;
      this.expire(performance.now());
      if (this.#requests.size > 0) this.#scheduleExpiry();
    }, EXPIRY_INTERVAL_MS).unref();
  }
}

module.exports = { KeptRequests, beforeCheck, completeQuery, watchRequest, withoutAddedKeys };
