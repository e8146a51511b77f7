// Sends `serverSideEmit` to the other workers, and collects their answers. An event is never sent twice.
"use strict";

const { Kind } = require("./outbound");
const { ATTEMPT_MS, failure } = require("./questions");
const { clearTimeout, setTimeout } = require("../timers");
const { warn } = require("../warnings");

/** @import { Worker } from "../worker" */

/** The package answers this event itself. That tells a handler that gives no answer from a worker that is out of reach. */
const PROBE_EVENT = "$flotilla:probe";
/** Wraps an event that the workers with a kept adapter get from there. The answer is a list of no value or one. */
const PAST_ADAPTER_EVENT = "$flotilla:past-adapter";
/** Shortly before the node gives a question up, after 5 s. */
const PROBE_AFTER_MS = 4000;

/** @type {WeakSet<object>} the errors whose cause is a lost worker, node or link */
const outageErrors = new WeakSet();

class ServerEvents {
  #hasWarned = false;
  #worker;

  /** @param {Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /**
   * @param {string} namespace
   * @param {unknown[]} args
   * @param {(error: Error | null, answers: unknown[]) => void} [callback]
   */
  emit(namespace, args, callback) {
    if (!callback) return void this.#send(JSON.stringify(["server_emit", namespace, args, 0]));
    const others = this.#worker.workerCount - 1;
    let areAllReachable = false;
    const probe = setTimeout(() => {
      if (!this.#worker.link) return;
      this.#ask(namespace, [PROBE_EVENT], (isComplete, { length }) => {
        areAllReachable = isComplete && length >= others;
      });
    }, PROBE_AFTER_MS).unref();
    this.#ask(namespace, args, (isComplete, answers, code) => {
      clearTimeout(probe);
      if (isComplete) this.#hasWarned = false;
      const error = isComplete ? null : failure("serverSideEmit: not all workers have answered", code);
      if (error && !(areAllReachable && this.#worker.link)) outageErrors.add(error);
      callback(error, answers);
    });
  }

  /**
   * Reaches only the workers without FLOTILLA_ADAPTER=keep. Both kinds run during the last deployment of a move.
   * @type {ServerEvents["emit"]}
   */
  emitPastAdapter(namespace, args, callback) {
    this.emit(namespace, [PAST_ADAPTER_EVENT, ...args], callback && ((error, lists) => callback(error, lists.flat())));
  }

  /**
   * @param {string} namespace
   * @param {unknown[]} args
   * @param {(isComplete: boolean, answers: unknown[], code?: string) => void} end
   */
  #ask(namespace, args, end) {
    const { questions, link, isStarted, isStopped } = this.#worker;
    const head = JSON.stringify(["server_emit", namespace, args]).slice(0, -1);
    /** @type {unknown[]} */
    const answers = [];
    const ask = questions.ask(
      {
        answer: (values) => answers.push(...values.slice(0, 1)),
        end: (isComplete, code) => end(isComplete, answers, code),
      },
      // Between two links, the frame waits in the backlog.
      isStarted && !link ? undefined : ATTEMPT_MS,
      link?.watchTransfers(),
    );
    if (isStopped && !link) this.#worker.warnOfLostCall();
    if ((isStopped && !link) || !this.#send(`${head},${ask}]`)) process.nextTick(() => questions.end(ask, false));
  }

  #send = (/** @type {string} */ frame) => this.#worker.calls.send(frame, [], Kind.SERVER_EVENT);

  /**
   * Makes `serverSideEmitWithAck` resolve in an outage, with the answers that have come and `partial`.
   * @param {any} namespace
   */
  tolerateOutages(namespace) {
    const { serverSideEmitWithAck } = namespace;
    namespace.serverSideEmitWithAck = (/** @type {unknown[]} */ ...args) =>
      serverSideEmitWithAck.apply(namespace, args).catch((/** @type {any} */ error) => {
        if (!outageErrors.has(error)) throw error;
        if (!this.#hasWarned) warn("serverSideEmitWithAck() lacks the answers of workers that were unreachable");
        this.#hasWarned = true;
        // Not enumerable, so that the result still equals a plain array.
        return Object.defineProperty(error.responses, "partial", { value: true });
      });
  }
}

exports.PAST_ADAPTER_EVENT = PAST_ADAPTER_EVENT;
exports.PROBE_EVENT = PROBE_EVENT;
exports.ServerEvents = ServerEvents;
