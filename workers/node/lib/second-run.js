// After a seamless handover, middleware and `connection` handlers run again, with the first credentials. Their writes
// would restore the rooms and session values that the backend has removed since. This file recognises those writes.
"use strict";

const { AsyncLocalStorage } = require("node:async_hooks");
const { debug } = require("./debug");
const { warnOnce } = require("./warnings");

/** @import { SocketHandle } from "./handle" */

/** @type {AsyncLocalStorage<SocketHandle>} Other code can change the same socket meanwhile, and that must count. */
const context = new AsyncLocalStorage();
/** @type {Set<SocketHandle>} */
const running = new Set();

/**
 * Runs the middleware or the `connection` handlers of a socket.
 * @template T
 * @param {SocketHandle} handle
 * @param {() => T} run
 */
function runFor(handle, run) {
  if (!handle.isSecondRun || handle.hasVerdict) return run();
  running.add(handle);
  return context.run(handle, run);
}

/**
 * Called at the verdict, from which on the client's events arrive.
 * @param {SocketHandle} handle
 */
function endRun(handle) {
  // An enabled context slows down each promise of the process.
  if (running.delete(handle) && running.size === 0) context.disable();
}

/**
 * Whether the caller is a second run whose write must be dropped. Warns if such a write counts and changes something.
 * @param {"rooms" | "session"} subject
 * @param {() => boolean} isChange
 */
function dropsWrite(subject, isChange) {
  const handle = context.getStore();
  if (!handle || !running.has(handle)) return false;
  if (handle.dispatcher.dropsSecondWrites) {
    debug("dropping a write to the %s in the second run of %s", subject, handle.id);
    return true;
  }
  if (isChange()) {
    warnOnce(
      `second run: ${subject}`,
      `After a seamless handover, middleware or a connection handler has changed the ${subject} of a socket. That can restore what your backend has removed. ` +
        'Skip the write if socket.recovered is true, or set compatibility = "0.1.5", which drops it',
    );
  }
  return false;
}

module.exports = { dropsWrite, endRun, runFor };
