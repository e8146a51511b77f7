// With the handover `seamless`, finds the async handlers whose event goes to the next worker after a lost link.
// That worker makes the handler's calls again. See "A numbered done" in PROTOCOL.md. `handler_runs.py` does the same.
"use strict";

const { AsyncLocalStorage } = require("node:async_hooks");

/** One call of an event's handler. */
class Run {
  /** Timers that the handler has started keep its context, but their calls count only until its promise settles. */
  isRunning = false;
  /** @type {number[] | undefined} the sequence numbers of its calls, while its `done` is not acknowledged */
  calls;
  /** The sequence number of that `done`. */
  done = Infinity;
  isRepeated = false;

  /** @param {boolean} isLocal whether the client is at the link's node */
  constructor(isLocal) {
    this.isLocal = isLocal;
  }
}

/** @type {AsyncLocalStorage<Run>} */
const runContext = new AsyncLocalStorage();

class HandlerRuns {
  /** @type {Run[]} whose `done` has not left */
  #unreported = [];
  /** @type {Run[]} */
  #unacknowledged = [];

  /** @param {Run} run */
  add(run) {
    run.calls = [];
    this.#unreported.push(run);
  }

  /** @type {(sequence: number) => boolean} Returns whether the `done` that leaves now needs this sequence number. */
  report(sequence) {
    if (this.#unreported.length === 0) return false;
    const runs = this.#unreported.splice(0).filter((run) => run.isRunning || run.calls?.length);
    for (const run of runs) this.#unacknowledged.push(Object.assign(run, { done: sequence }));
    return runs.length > 0;
  }

  /** @param {number} sequence up to which each `done` has counted */
  acknowledge(sequence) {
    const end = this.#unacknowledged.findIndex((run) => run.done > sequence);
    for (const run of this.#unacknowledged.splice(0, end < 0 ? Infinity : end)) run.calls = undefined;
  }

  /**
   * Ends all doubts. Returns the sequence numbers of the calls that the next worker makes again.
   * @param {(run: Run) => boolean} isRepeated
   */
  resolve(isRepeated) {
    return [...this.#unacknowledged.splice(0), ...this.#unreported.splice(0)].flatMap((run) => {
      const { calls = [] } = run;
      Object.assign(run, { calls: undefined, isRepeated: isRepeated(run) });
      return run.isRepeated ? calls : [];
    });
  }
}

exports.HandlerRuns = HandlerRuns;
exports.Run = Run;
exports.runContext = runContext;
