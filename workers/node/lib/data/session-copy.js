// A worker's copy of a session: what the node has last reported, with the worker's own writes that are still on their way.
"use strict";

const { isDeepStrictEqual } = require("node:util");
const { applyChanges } = require("./session-values");
const { performance } = require("../timers");

/** @import { Changes, Values } from "./session-values" */

/** Not every refused write gets a warning that names its socket. After this long, the node's last report counts. */
const REPORT_WAIT_MS = 2000;
/** The node merges reports, so it never reports a write that is undone at once. This limits such writes without a pause. */
const MAX_WRITE_AGE_MS = 30_000;

class SessionCopy {
  #reported;
  /** @type {Map<string, { value: unknown, time: number }[]> | undefined} the writes to each key, the oldest first; `undefined` removes */
  #unreported;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  #expectsReports = false;

  /** @param {Values} session */
  constructor(session) {
    /** @type {Values} */
    this.values = this.#reported = Object.freeze(session);
  }

  /** @param {Changes} changes */
  write(changes, now = performance.now()) {
    if (this.#expectsReports) this.#forgetWritesBefore(now - MAX_WRITE_AGE_MS);
    const before = this.values;
    this.values = applyChanges(before, changes);
    const unreported = (this.#unreported ??= new Map());
    for (const key of [...Object.keys(changes.set), ...changes.remove]) {
      if (isDeepStrictEqual(before[key], this.values[key])) continue;
      if (!unreported.has(key)) unreported.set(key, []);
      unreported.get(key).push({ value: this.values[key], time: now });
    }
    this.#awaitReports();
  }

  /** @param {number} time */
  #forgetWritesBefore(time) {
    for (const [key, written] of this.#unreported ?? []) {
      while (written[0]?.time < time) written.shift();
      if (written.length === 0) this.#unreported?.delete(key);
    }
  }

  /** A node reports nothing while the socket is in the middleware, however long that takes. */
  expectReports() {
    this.#expectsReports = true;
    this.#awaitReports();
  }

  #awaitReports() {
    if (!this.#expectsReports || !this.#unreported) return;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#forgetWrites(), REPORT_WAIT_MS).unref();
  }

  /** The node has refused a write. In the middleware, the other writes would vanish until the first report. */
  refused() {
    if (this.#expectsReports) this.#forgetWrites();
  }

  /** The node still reports the writes that it has carried out. */
  #forgetWrites() {
    clearTimeout(this.#timer);
    this.#unreported = undefined;
    this.values = this.#reported;
  }

  /** @param {Values} session */
  report(session) {
    this.#reported = Object.freeze(session);
    /** @type {Changes} */
    const own = { set: Object.create(null), remove: [] };
    for (const [key, written] of this.#unreported ?? []) {
      written.splice(0, written.findIndex(({ value }) => isDeepStrictEqual(value, session[key])) + 1);
      if (written.length === 0) this.#unreported?.delete(key);
      else if (written.at(-1)?.value === undefined) own.remove.push(key);
      else own.set[key] = written.at(-1)?.value;
    }
    this.values = applyChanges(session, own);
  }
}

module.exports = { SessionCopy };
