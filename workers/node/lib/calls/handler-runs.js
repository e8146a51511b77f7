// With the handover `seamless`, finds the async handlers whose event goes to the next worker after a lost link.
// That worker makes the handler's calls again. See "A numbered done" in PROTOCOL.md. `handler_runs.py` does the same.
"use strict";

const { AsyncLocalStorage } = require("node:async_hooks");

/** A repeated handler remembers this many dropped calls, in case it goes on to disconnect a socket. */
const MAX_WITHHELD = 16;

/** @typedef {[frame: string, attachments: readonly Buffer[], kind: number, socket?: import("./outbound").SocketRef]} Call */

/** @type {(frame: string) => string} */
const nameOf = (frame) => (frame.startsWith('["where"') ? JSON.parse(frame)[2] : frame.slice(2, frame.indexOf('"', 2)));

/** One call of an event's handler. */
class Run {
  /** Timers that the handler has started keep its context, but their calls count only until its promise settles. */
  isRunning = false;
  /** @type {number[] | undefined} the sequence numbers of its calls, while its `done` is not acknowledged */
  calls;
  /** The sequence number of that `done`. */
  done = Infinity;
  isRepeated = false;
  #hasLeft = false;
  #hasDisconnected = false;
  /** @type {Call[] | undefined} */
  #withheld;

  /** @param {boolean} isLocal whether the client is at the link's node */
  constructor(isLocal) {
    this.isLocal = isLocal;
  }

  /** @type {(frame: string) => Call[]} Returns the dropped calls that must now precede this removal. */
  noteRemoval(frame) {
    if (nameOf(frame).endsWith("leave")) this.#hasLeft = true;
    else this.#hasDisconnected = true;
    return this.#hasDisconnected ? (this.#withheld?.splice(0) ?? []) : [];
  }

  /**
   * Removals are always sent. A disconnect can prevent the second run, and a leave can undo a join of the second run.
   * @param {string} frame of an effect
   */
  mustKeep(frame) {
    return this.#hasDisconnected || (this.#hasLeft && nameOf(frame).endsWith("join"));
  }

  /** @type {(...call: Call) => boolean} Returns whether this effect is left to the second run. */
  withhold(...call) {
    if (!this.isRepeated || this.mustKeep(call[0])) return false;
    if ((this.#withheld ??= []).push(call) > MAX_WITHHELD) this.#withheld.shift();
    return true;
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
   * Ends all doubts. Returns the runs by the sequence numbers of their calls.
   * @param {(run: Run) => boolean} isRepeated
   */
  resolve(isRepeated) {
    /** @type {Map<number, Run>} */
    const callers = new Map();
    for (const run of [...this.#unacknowledged.splice(0), ...this.#unreported.splice(0)]) {
      for (const sequence of run.calls ?? []) callers.set(sequence, run);
      Object.assign(run, { calls: undefined, isRepeated: isRepeated(run) });
    }
    return callers;
  }
}

exports.HandlerRuns = HandlerRuns;
exports.Run = Run;
exports.runContext = runContext;
