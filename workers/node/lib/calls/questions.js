// The questions of this worker that wait for answers from the cluster.
"use strict";

const { clearTimeout, setTimeout } = require("../timers");

/** @typedef {{ answer(values: any[]): void, end?(isComplete: boolean, code?: string, reason?: string): void }} Question */

/** Ends a question that no node answers. A node that works ends it earlier. */
const ATTEMPT_MS = 30_000;

/**
 * @param {string} message
 * @param {string} [code] why the call was refused
 */
const failure = (message, code) => Object.assign(new Error(message), code && { code });

class Questions {
  /** @type {Map<number, Question & { timer?: NodeJS.Timeout }>} */
  #open = new Map();
  #last = 0;
  #holdsProcess = false;

  get size() {
    return this.#open.size;
  }

  /** A lingering link lets the process end, so the questions with a timeout must keep it alive for their answers. */
  holdProcess() {
    this.#holdsProcess = true;
    for (const { timer } of this.#open.values()) timer?.ref();
  }

  /**
   * @param {Question} question
   * @param {number} [timeoutMs]
   * @param {() => boolean} [hasMoved] starts the timeout again, because the answer may wait behind a large message
   * @returns {number} the `ask` of the frame
   */
  ask(question, timeoutMs, hasMoved) {
    const ask = ++this.#last;
    const expire = () => (hasMoved?.() ? timer?.refresh() : this.end(ask, false));
    /** @type {NodeJS.Timeout | undefined} */
    const timer = timeoutMs === undefined ? undefined : setTimeout(expire, timeoutMs).unref();
    if (this.#holdsProcess) timer?.ref();
    this.#open.set(ask, { ...question, timer });
    return ask;
  }

  /**
   * @param {number} ask
   * @param {unknown[]} values
   */
  answer(ask, values) {
    this.#open.get(ask)?.answer(values);
  }

  /**
   * @param {number} ask
   * @param {boolean} isComplete
   * @param {string} [code] why the node has refused the question
   * @param {string} [reason] the same as a sentence
   */
  end(ask, isComplete, code, reason) {
    const question = this.#open.get(ask);
    this.#open.delete(ask);
    clearTimeout(question?.timer);
    question?.end?.(isComplete, code, reason);
  }

  abandonAll() {
    this.#holdsProcess = false;
    for (const ask of [...this.#open.keys()]) this.end(ask, false);
  }
}

module.exports = { ATTEMPT_MS, Questions, failure };
