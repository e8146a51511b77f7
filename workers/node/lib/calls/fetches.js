// The open calls of `fetchSockets()`: asks again until all nodes have answered. The call cannot fail on npm's server,
// so applications do not catch a rejection.
"use strict";

const { Completion, isPartial } = require("./large-data");
const { ATTEMPT_MS, failure } = require("./questions");
const { clearInterval, clearTimeout, performance, setInterval, setTimeout } = require("../timers");
const { warn } = require("../warnings");

/**
 * @typedef {object} Call
 * @property {number} calledAt by `performance.now()`
 * @property {number} endsAt the same for the application's timeout
 * @property {(rows: any[] | undefined) => void} resolve
 * @property {(error: unknown) => void} reject
 * @property {NodeJS.Timeout} [timer]
 */

const MAX_CALLS = 100_000;
const RETRY_INTERVAL_MS = 250;
const MAX_RETRY_INTERVAL_MS = 4000;
const LONG_WAIT_MS = 5000;

class Fetches {
  /** @type {Set<Call>} the oldest first */
  #open = new Set();
  /** @type {Map<string, Set<Call>>} the calls that wait for their next attempt. Those with one target share it */
  #deferred = new Map();
  /** @type {NodeJS.Timeout | undefined} */
  #ticks;
  #hasWarned = false;
  /** Times by `performance.now()`: of the last rows of any large result, and of the last retry. */
  #progressAt = -Infinity;
  #retriedAt = 0;
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  get size() {
    return this.#open.size;
  }

  /**
   * @param {string} target a frame `fetch` up to the end of its target
   * @param {number} [timeoutMs] of the application, for all attempts together
   * @returns {Promise<any[] | undefined>} the rows of the frame `sockets`, or nothing if the worker has stopped
   */
  fetch(target, timeoutMs) {
    return new Promise((resolve, reject) => {
      if (this.#open.size >= MAX_CALLS)
        return reject(failure(`fetchSockets: ${MAX_CALLS} calls are already waiting for the cluster`, "TooManyAsks"));
      const calledAt = performance.now();
      /** @type {Call} */
      const call = { calledAt, endsAt: calledAt + (timeoutMs ?? Infinity), resolve, reject };
      if (timeoutMs !== undefined) {
        call.timer = setTimeout(() => {
          const deferred = this.#deferred.get(target);
          if (deferred?.delete(call) && deferred.size === 0) this.#deferred.delete(target);
          this.#reject([call], failure("fetchSockets: not all nodes have answered"));
        }, timeoutMs).unref();
      }
      this.#open.add(call);
      if (!this.#worker.isStarted) this.#worker.jobCalls.noteWaiting();
      this.#ticks ??= setInterval(() => this.#tick(), RETRY_INTERVAL_MS).unref();
      this.#ask(target, [call]);
    });
  }

  /**
   * @param {string} target
   * @param {Call[]} calls
   */
  #ask(target, calls) {
    const { link, questions } = this.#worker;
    if (!link) return this.#defer(target, calls);
    /** @type {unknown[][]} */
    const parts = [];
    const hasMoved = link.watchTransfers();
    const ask = questions.ask(
      {
        answer: (rows) => {
          if (parts.push(rows) > 1) this.#progressAt = performance.now();
        },
        end: (isComplete) => (isComplete ? this.#finish(target, calls, parts.flat()) : this.#defer(target, calls)),
      },
      ATTEMPT_MS,
      // The node sends large results one after the other, so the rows of another call are progress too.
      () => hasMoved() || performance.now() - this.#progressAt < ATTEMPT_MS,
    );
    if (link.write(`${target},${ask}${this.#timeLeft(calls)}]`)) return;
    this.#reject(calls, failure("fetchSockets: the names of the rooms exceed gateway.max_message_bytes"));
    questions.end(ask, false);
  }

  /**
   * @param {string} target
   * @param {Call[]} calls
   * @param {any[]} rows
   */
  async #finish(target, calls, rows) {
    if (!rows.some(isPartial)) return this.#resolve(calls, rows);
    // A target ends with the namespace, the rooms and the exceptions.
    const namespace = JSON.parse(`${target}]`).at(-3);
    const noteProgress = () => void (this.#progressAt = performance.now());
    const complete = await new Completion(this.#worker, namespace, rows, noteProgress).run();
    if (complete) this.#resolve(calls, complete);
    else this.#defer(target, calls);
  }

  /**
   * The last element of a frame `fetch`, with its comma. The node then responds in time, even if another node has just died.
   * @param {Call[]} calls
   */
  #timeLeft(calls) {
    const endsAt = calls.reduce((earliest, call) => Math.min(earliest, call.endsAt), Infinity);
    if (!Number.isFinite(endsAt)) return "";
    return `,${Math.max(0, Math.floor(endsAt - performance.now()))}`;
  }

  /**
   * @param {string} target
   * @param {Call[]} calls
   */
  #defer(target, calls) {
    // A lingering link would let the process end before the next attempt.
    if (this.#worker.isStopped && this.#worker.link) this.#ticks?.ref();
    for (const call of calls) {
      if (this.#open.has(call)) this.#deferred.set(target, (this.#deferred.get(target) ?? new Set()).add(call));
    }
  }

  retry() {
    if (!this.#worker.link) return;
    this.#retriedAt = performance.now();
    const deferred = this.#deferred;
    this.#deferred = new Map();
    for (const [target, calls] of deferred) this.#ask(target, [...calls]);
  }

  #tick() {
    const [oldest] = this.#open;
    const waited = oldest ? performance.now() - oldest.calledAt : 0;
    if (!oldest) this.#ticks = void clearInterval(this.#ticks);
    if (waited >= ATTEMPT_MS && !this.#worker.isStarted) {
      if (this.#worker.isStopped) return this.end();
      this.#deferred.clear();
      return this.#reject(this.#open, failure("fetchSockets: the server has not started. Call listen() or io.start()"));
    }
    const isStalled = waited >= LONG_WAIT_MS && performance.now() - this.#progressAt >= LONG_WAIT_MS;
    if (isStalled && !this.#hasWarned) {
      const cause = this.#worker.link ? "a node or a worker that does not answer" : "a link to a node";
      warn(`fetchSockets() has waited ${LONG_WAIT_MS} ms for ${cause}. It is still waiting`);
    }
    this.#hasWarned = waited >= LONG_WAIT_MS && (isStalled || this.#hasWarned);
    // Each attempt loads the nodes that do answer, so the pause grows with the wait.
    if (performance.now() - this.#retriedAt >= Math.min(waited / 20, MAX_RETRY_INTERVAL_MS)) this.retry();
  }

  /** Ends all calls, because no link will follow. */
  end() {
    this.#deferred.clear();
    this.#resolve(this.#open, undefined);
  }

  /**
   * @param {Iterable<Call>} calls
   * @param {any[] | undefined} rows
   */
  #resolve(calls, rows) {
    for (const call of calls) this.#close(call).resolve(rows);
  }

  /**
   * @param {Iterable<Call>} calls
   * @param {unknown} error
   */
  #reject(calls, error) {
    for (const call of calls) this.#close(call).reject(error);
  }

  /** @param {Call} call */
  #close(call) {
    clearTimeout(call.timer);
    this.#open.delete(call);
    return call;
  }
}

exports.Fetches = Fetches;
