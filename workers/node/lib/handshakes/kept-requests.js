// Keeps the request of an admitted handshake until its connection arrives.
"use strict";

const { performance, setTimeout } = require("../timers");

/** @import { IncomingMessage } from "node:http" */

/** Beyond this number, the oldest request is dropped. */
const MAX_REQUESTS = 10_000;
const DEFAULT_CONNECT_TIMEOUT_MS = 45_000;
/** A request is kept this much longer than its client has for the first CONNECT. */
const AGE_MARGIN_MS = 15_000;
const EXPIRY_INTERVAL_MS = 5000;

class KeptRequests {
  /** @type {Map<string, { request: IncomingMessage, expiresAt: number }>} the oldest first */
  #requests = new Map();
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /**
   * @param {string} id
   * @param {IncomingMessage} request
   * @param {unknown} [connectTimeoutMs] of the connection
   */
  keep(id, request, connectTimeoutMs) {
    const maxAgeMs = Math.max(Number(connectTimeoutMs) || 0, DEFAULT_CONNECT_TIMEOUT_MS) + AGE_MARGIN_MS;
    this.#requests.set(id, { request, expiresAt: performance.now() + maxAgeMs });
    if (this.#requests.size > MAX_REQUESTS) {
      const [oldest] = this.#requests.keys();
      this.#requests.delete(oldest);
    }
    this.#scheduleExpiry();
  }

  /** @param {string} id */
  take(id) {
    const kept = this.#requests.get(id);
    this.#requests.delete(id);
    return kept?.request;
  }

  /** @param {number} now */
  expire(now) {
    for (const [id, { expiresAt }] of this.#requests) if (now >= expiresAt) this.#requests.delete(id);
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

module.exports = { KeptRequests };
