// The calls of one emitter: sends them in order, one request at a time, and those that have waited as a batch.
"use strict";

const { randomUUID } = require("node:crypto");
const { sendAtExit } = require("./exit-thread");
const { PushError } = require("./push-client");
const { performance } = require("../timers");

/** @import { Answer } from "./push-client" */
/**
 * @typedef {object} Request
 * @property {string} name
 * @property {string} namespace
 * @property {string} body
 * @property {boolean} [isVolatile]
 * @property {string} [key] the caller's idempotency key
 * @property {string} [channel] the key of an emitter that was written for Redis
 * @property {() => void} [publish] sends the call through Redis, if the nodes serve an application with another key
 * @property {(answer: Answer) => unknown} [read] computes the call's result from the node's answer
 * @property {boolean} [isAlone] set for a call that a batch cannot contain
 * @property {{ key?: string }} [inFlight] set while an HTTP request carries the call, with that request's key
 */
/**
 * `settle` returns whether the application waits for the outcome.
 * @typedef {Request & { bytes: number, calledAt: number, settle(result: Error | Answer): boolean }} Call
 */

const MAX_BATCH_CALLS = 1000;
/** A batch that is too large for a node is split. */
const MAX_BATCH_BYTES = 256 * 1024;
const MAX_WAITING_BYTES = 128 * 1024 * 1024;
/** Beyond this number, the queue forgets the oldest direct namespace. Its next emit then takes a second request. */
const MAX_DIRECT_NAMESPACES = 10_000;
/** With these, one call of a batch may be the cause. */
const STATUSES_OF_ONE_CALL = [400, 403, 404, 413];

/** @type {Set<PushQueue>} the queues that have calls without an outcome */
const busyQueues = new Set();

/**
 * Not a warning of the process, because those can be switched off.
 * @param {string} message
 */
function reportLoss(message) {
  process.stderr.write(`Flotilla: ${message}\n`);
  process.exitCode ||= 1;
}

/**
 * Code for the Redis emitter ignores results. A failure must neither end such a process nor go unnoticed.
 * @extends {Promise<any>}
 */
class Outcome extends Promise {
  isAwaited = false;

  static get [Symbol.species]() {
    return Promise;
  }

  /** @type {Promise<any>["then"]} */
  then(onFulfilled, onRejected) {
    this.isAwaited = true;
    return super.then(onFulfilled, onRejected);
  }
}

class PushQueue {
  /** @type {Call[]} */
  #waiting = [];
  /** @type {Set<Call>} the calls without an outcome, in order */
  #open = new Set();
  /** @type {{ count: number, failure?: string } | undefined} */
  #lossAtExit;
  #waitingBytes = 0;
  #isSending = false;
  /** @type {Outcome | undefined} */
  #lastOutcome;
  /** @type {Set<string>} Emits in these namespaces do not go through the log, so they can have no key. */
  #directNamespaces = new Set();
  #client;
  #reportsExit;

  static {
    process.on("exit", () => {
      for (const queue of busyQueues) {
        if (!queue.#reportsExit) continue;
        const { count, failure = "Await emitter.flush() before process.exit()" } = queue.finishAtExit();
        if (count > 0) reportLoss(`The process exits before ${count} calls of an Emitter are confirmed. ${failure}`);
      }
    });
  }

  /**
   * @param {import("./push-client").PushClient} client
   * @param {boolean} reportsExit whether an exit before the last outcome is an error of the process
   */
  constructor(client, reportsExit = true) {
    this.#client = client;
    this.#reportsExit = reportsExit;
  }

  /**
   * @param {Request} request
   * @returns {Promise<any>}
   */
  add(request) {
    const bytes = Buffer.byteLength(request.body);
    if (this.#waitingBytes + bytes > MAX_WAITING_BYTES)
      throw new Error("128 MiB of calls are waiting for the nodes. Await emitter.flush() from time to time");
    /** @type {Outcome} */
    const outcome = new Outcome((resolve, reject) => {
      /** @type {Call["settle"]} */
      const settle = (result) => {
        if (!(result instanceof Error)) resolve(request.read?.(result));
        else {
          Promise.prototype.then.call(outcome, undefined, () => {});
          reject(result);
        }
        return outcome.isAwaited;
      };
      const call = { ...request, bytes, calledAt: performance.now(), settle };
      this.#waiting.push(call);
      this.#open.add(call);
    });
    this.#waitingBytes += bytes;
    busyQueues.add(this);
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

  /** For an `exit` listener. Sends the open calls of all queues, and returns what this one could not confirm. */
  finishAtExit() {
    if (busyQueues.has(this) && !this.#lossAtExit) {
      // A queue stays busy after its calls were sent here, and a second attempt would use new keys.
      const unfinished = busyQueues.values().filter((queue) => !queue.#lossAtExit);
      const backlogs = new Map(unfinished.map((queue) => [queue, queue.#backlog()]));
      const results = sendAtExit([...backlogs.values()]);
      backlogs.keys().forEach((queue, index) => {
        const { confirmed, failure } = results[index];
        queue.#lossAtExit = { count: queue.#callsThatMatter().length - confirmed, failure };
      });
    }
    return this.#lossAtExit ?? { count: 0 };
  }

  /** Nobody reads an answer after the exit, and a volatile emit needs no confirmation once it has left. */
  #callsThatMatter() {
    return [...this.#open].filter(({ name, isVolatile, inFlight }) => name !== "members" && !(isVolatile && inFlight));
  }

  /** @returns {import("./exit-thread").Backlog} without the calls that could take effect twice */
  #backlog() {
    const { options } = this.#client;
    const calls = options ? this.#callsThatMatter().filter(({ inFlight }) => !inFlight || inFlight.key) : [];
    return {
      options: options ?? {},
      calls: calls.map(({ name, namespace, body, isVolatile, key, channel, isAlone, inFlight }) => {
        return { name, namespace, body, isVolatile, key, channel, isAlone, inFlight };
      }),
    };
  }

  /** Fails the calls behind the present request. */
  cancelWaiting() {
    const error = new PushError("An earlier request got no response", { code: "Unreachable", happened: "no" });
    this.#finish(this.#waiting.splice(0), error);
  }

  async #sendAll() {
    while (this.#waiting.length > 0) await this.#send(this.#takeBatch());
    this.#isSending = false;
  }

  /** @param {Call} call */
  #canHaveKey({ name, namespace, isVolatile }) {
    return !isVolatile && name !== "members" && !(name === "emit" && this.#directNamespaces.has(namespace));
  }

  #takeBatch() {
    let count = 0;
    let bytes = 0;
    const [first] = this.#waiting;
    const isKeyed = this.#canHaveKey(first);
    for (const call of this.#waiting) {
      bytes += call.bytes;
      if (count === MAX_BATCH_CALLS || bytes > MAX_BATCH_BYTES || this.#canHaveKey(call) !== isKeyed) break;
      // At an exit, a request that was in flight is repeated with the same calls and the same key.
      if (call.isAlone || call.inFlight?.key !== first.inFlight?.key) break;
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
    const inFlight = last.inFlight ?? { key: last.key ?? (isKeyed ? randomUUID() : undefined) };
    for (const call of calls) call.inFlight = inFlight;
    const result = await this.#client.post(name, body, inFlight.key, last.calledAt, last.channel);
    for (const call of calls) call.inFlight = undefined;
    const error = result instanceof PushError ? result : undefined;
    // The waiting calls have the same key, and must not be overtaken by later calls that go straight to Redis.
    if (error?.code === "OtherChannel") return this.#publish([...calls, ...this.#waiting.splice(0)], error);
    // Every node refuses a bad request, so an earlier attempt without an answer has not happened either.
    if (error && (error.happened === "no" || error.status === 400)) {
      if (isBatch && !isKeyed && error.code === "NotReplicated") {
        for (const call of calls) await this.#send([call]);
        return;
      }
      if (isBatch && STATUSES_OF_ONE_CALL.includes(error.status ?? 0)) return this.#sendHalves(calls);
      if (isKeyed && !last.key && error.code === "NotReplicated" && name === "emit") {
        const [oldest] = this.#directNamespaces.add(last.namespace);
        if (this.#directNamespaces.size > MAX_DIRECT_NAMESPACES) this.#directNamespaces.delete(oldest);
        return this.#send(calls);
      }
    }
    this.#finish(calls, result);
  }

  /**
   * @param {Call[]} calls
   * @param {PushError} refusal the outcome of the calls that Redis does not take
   */
  #publish(calls, refusal) {
    const failed = [];
    for (const call of calls) {
      try {
        if (!call.publish) throw refusal;
        call.publish();
        this.#finish([call], {});
      } catch {
        failed.push(call);
      }
    }
    this.#finish(failed, refusal);
  }

  /** @param {Call[]} calls */
  async #sendHalves(calls) {
    const half = Math.ceil(calls.length / 2);
    await this.#send(calls.slice(0, half));
    await this.#send(calls.slice(half));
  }

  /**
   * @param {Call[]} calls
   * @param {PushError | Answer} result
   */
  #finish(calls, result) {
    for (const call of calls) {
      this.#open.delete(call);
      this.#waitingBytes -= call.bytes;
    }
    if (this.#open.size === 0) busyQueues.delete(this);
    const unnoticed = calls.filter((call) => !call.settle(result)).length;
    if (!(result instanceof PushError) || unnoticed === 0) return;
    const subject = unnoticed === 1 ? "A call" : `${unnoticed} calls`;
    reportLoss(
      `${subject} of an Emitter ${result.happened === "no" ? "failed" : "may have failed"}. ${result.message}`,
    );
  }
}

exports.PushQueue = PushQueue;
