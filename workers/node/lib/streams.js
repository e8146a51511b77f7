// Follows the streams for which a handover does not wait, and warns if the end of the worker cuts one.
"use strict";

const { performance } = require("./timers");
const { warnNow } = require("./warnings");

/** So many emits to one target, each in a turn of its own and with pauses below this time, look like a stream. */
const MIN_EMITS = 3;
const MAX_PAUSE_MS = 2000;
/** Only one target is watched. After this pause, another one can replace it. */
const REPLACE_AFTER_MS = 500;

const CUT_TASK =
  "This process exits while code outside a handler was still emitting, so a stream may be cut. " +
  "Await such a task in its handler, and set FLOTILLA_WORKER_DRAIN_TIMEOUT above its length";
const CUT_OBSERVABLE =
  "A handover has cut an Observable of NestJS, whose further values are lost. " +
  "Emit the values in an async handler, and set FLOTILLA_WORKER_DRAIN_TIMEOUT above its length";

class Streams {
  /** The Observables of NestJS that have not ended. */
  observables = 0;
  /** @type {number | string | undefined} */
  #target;
  #emits = 0;
  #step = -1;
  /** Times by `performance.now()`. */
  #emittedAt = -Infinity;
  #runsUntil = -Infinity;

  /**
   * Notes an emit that comes from no handler.
   * @param {number | string} target
   * @param {number} step of the link
   */
  noteEmit(target, step) {
    if (step === this.#step) return;
    const now = performance.now();
    const pause = now - this.#emittedAt;
    if (target !== this.#target && pause < REPLACE_AFTER_MS) return;
    this.#emits = target === this.#target && pause < MAX_PAUSE_MS ? this.#emits + 1 : 1;
    this.#target = target;
    this.#step = step;
    this.#emittedAt = now;
    if (this.#emits >= MIN_EMITS) this.#runsUntil = now + Math.max(2 * pause, MAX_PAUSE_MS / 2);
  }

  reportTasks() {
    if (performance.now() < this.#runsUntil) warnNow("lost call", CUT_TASK);
  }

  reportObservables() {
    if (this.observables > 0) warnNow("cut Observable", CUT_OBSERVABLE);
  }
}

module.exports = { Streams };
