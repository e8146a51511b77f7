// The calls of one emitter: sends them in order, one request at a time, and those that have waited as a batch.
"use strict";

const { performance } = require("../timers");

/**
 * @typedef {object} Call
 * @property {string} name
 * @property {string} namespace
 * @property {boolean} isVolatile
 * @property {string} body
 * @property {number} bytes
 * @property {number} calledAt
 * @property {(error?: Error) => boolean} settle returns whether the application waits for the outcome
 */

const MAX_BATCH_CALLS = 1000;
/** A batch that is too large for a node is split. */
const MAX_BATCH_BYTES = 256 * 1024;
const MAX_WAITING_BYTES = 128 * 1024 * 1024;
/** Beyond this number, the queue forgets the oldest direct namespace. Its next emit then takes a second request. */
const MAX_DIRECT_NAMESPACES = 10_000;
/** With these, one call of a batch may be the cause. */
const STATUSES_OF_ONE_CALL = [400, 403, 404, 413];

/** The calls of all emitters that have no outcome yet. */
let openCalls = 0;

/**
 * Not a warning of the process, because those can be switched off.
 * @param {string} message
 */
function reportLoss(message) {
  process.stderr.write(`Flotilla: ${message}\n`);
  process.exitCode ||= 1;
}

process.on("exit", () => {
  if (openCalls === 0) return;
  reportLoss(
    `The process ends before ${openCalls} calls of an Emitter are confirmed. Await emitter.flush() before process.exit()`,
  );
});

/**
 * Code for the Redis emitter ignores results. A failure must neither end such a process nor go unnoticed.
 * @extends {Promise<void>}
 */
class Outcome extends Promise {
  isAwaited = false;

  static get [Symbol.species]() {
    return Promise;
  }

  /** @type {Promise<void>["then"]} */
  then(onFulfilled, onRejected) {
    this.isAwaited = true;
    return super.then(onFulfilled, onRejected);
  }
}

class PushQueue {
  /** @type {Call[]} */
  #waiting = [];
  #waitingBytes = 0;
  #isSending = false;
  /** @type {Outcome | undefined} */
  #lastOutcome;
  /** @type {Set<string>} Emits in these namespaces do not go through the log, so they can have no key. */
  #directNamespaces = new Set();
  #client;
  #reportsExit;

  /**
   * @param {import("./push-client").PushClient} client
   * @param {boolean} reportsExit whether an exit before the last outcome is an error of the process
   */
  constructor(client, reportsExit = true) {
    this.#client = client;
    this.#reportsExit = reportsExit;
  }

  /**
   * @param {string} name
   * @param {string} namespace
   * @param {string} body
   * @returns {Promise<void>}
   */
  add(name, namespace, body, isVolatile = false) {
    const bytes = Buffer.byteLength(body);
    if (this.#waitingBytes + bytes > MAX_WAITING_BYTES)
      throw new Error("128 MiB of calls wait for the nodes. Await emitter.flush() from time to time");
    /** @type {Outcome} */
    const outcome = new Outcome((resolve, reject) => {
      /** @type {Call["settle"]} */
      const settle = (error) => {
        if (!error) resolve();
        else {
          Promise.prototype.then.call(outcome, undefined, () => {});
          reject(error);
        }
        return outcome.isAwaited;
      };
      this.#waiting.push({ name, namespace, isVolatile, body, bytes, calledAt: performance.now(), settle });
    });
    this.#waitingBytes += bytes;
    if (this.#reportsExit) openCalls += 1;
    if (!this.#isSending) queueMicrotask(() => this.#sendAll());
    this.#isSending = true;
    return (this.#lastOutcome = outcome);
  }

  /** @returns {Promise<void>} */
  flush() {
    const last = this.#lastOutcome;
    return new Promise((resolve) =>
      last
        ? Promise.prototype.then.call(
            last,
            () => resolve(),
            () => resolve(),
          )
        : resolve(),
    );
  }

  /** Fails the calls behind the present request. */
  cancelWaiting() {
    const error = Object.assign(new Error("An earlier request has no answer"), { happened: "no" });
    this.#finish(this.#waiting.splice(0), error);
  }

  async #sendAll() {
    while (this.#waiting.length > 0) await this.#send(this.#takeBatch());
    this.#isSending = false;
  }

  /** @param {Call} call */
  #canHaveKey({ name, namespace, isVolatile }) {
    return !isVolatile && !(name === "emit" && this.#directNamespaces.has(namespace));
  }

  #takeBatch() {
    let count = 0;
    let bytes = 0;
    const isKeyed = this.#canHaveKey(this.#waiting[0]);
    for (const call of this.#waiting) {
      bytes += call.bytes;
      if (count === MAX_BATCH_CALLS || bytes > MAX_BATCH_BYTES || this.#canHaveKey(call) !== isKeyed) break;
      count += 1;
    }
    return this.#waiting.splice(0, Math.max(count, 1));
  }

  /**
   * @param {Call[]} calls
   * @returns {Promise<void>}
   */
  async #send(calls) {
    const isKeyed = this.#canHaveKey(calls[0]);
    const isBatch = calls.length > 1;
    if (calls.some((call) => this.#canHaveKey(call) !== isKeyed)) return this.#sendHalves(calls);
    const last = calls[calls.length - 1];
    const [name, body] = isBatch
      ? ["batch", `{"calls":[${calls.map((call) => `{"${call.name}":${call.body}}`)}]}`]
      : [last.name, last.body];
    const error = await this.#client.post(name, body, isKeyed, last.calledAt);
    // Every node refuses a bad request, so an earlier attempt without an answer has not happened either.
    if (error && (error.happened === "no" || error.status === 400)) {
      if (isBatch && !isKeyed && error.code === "NotReplicated") {
        for (const call of calls) await this.#send([call]);
        return;
      }
      if (isBatch && STATUSES_OF_ONE_CALL.includes(error.status ?? 0)) return this.#sendHalves(calls);
      if (isKeyed && error.code === "NotReplicated" && name === "emit") {
        const [oldest] = this.#directNamespaces.add(last.namespace);
        if (this.#directNamespaces.size > MAX_DIRECT_NAMESPACES) this.#directNamespaces.delete(oldest);
        return this.#send(calls);
      }
    }
    this.#finish(calls, error);
  }

  /** @param {Call[]} calls */
  async #sendHalves(calls) {
    const half = Math.ceil(calls.length / 2);
    await this.#send(calls.slice(0, half));
    await this.#send(calls.slice(half));
  }

  /**
   * @param {Call[]} calls
   * @param {Error & { happened: string }} [error]
   */
  #finish(calls, error) {
    if (this.#reportsExit) openCalls -= calls.length;
    for (const { bytes } of calls) this.#waitingBytes -= bytes;
    const unnoticed = calls.filter((call) => !call.settle(error)).length;
    if (!error || unnoticed === 0) return;
    const subject = unnoticed === 1 ? "A call" : `${unnoticed} calls`;
    reportLoss(`${subject} of an Emitter ${error.happened === "no" ? "failed" : "may have failed"}. ${error.message}`);
  }
}

exports.PushQueue = PushQueue;
