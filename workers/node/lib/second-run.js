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
let isApplyingCall = false;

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
 * The async context alone cannot decide: the callbacks of a database driver can have the context of any earlier call.
 * So only the writes to a socket whose second run is open can be dropped.
 * @param {SocketHandle | undefined} target
 * @param {"rooms" | "session"} subject
 * @param {() => boolean} isChange
 * @returns {boolean} whether the write must be dropped. If it counts and changes something, this warns
 */
function dropsWrite(target, subject, isChange) {
  if (!target || !running.has(target) || isApplyingCall) return false;
  // Other code cannot find a socket that is in the middleware.
  const isCertain = context.getStore() === target || !target.socket.connected;
  if (isCertain && target.dispatcher.dropsSecondWrites) {
    debug("dropping a write to the %s in the second run of %s", subject, target.id);
    return true;
  }
  if (!isChange()) return false;
  const fix = target.dispatcher.dropsSecondWrites
    ? "If the write comes from a callback of the connection handler, use await there, or skip the write if socket.recovered is true"
    : 'Skip the write if socket.recovered is true, or set compatibility = "0.1.5", which drops it';
  warnOnce(
    `second run: ${subject} ${isCertain}`,
    `After a seamless handover, ${isCertain ? "the second run of middleware or a connection handler" : "code outside the awaited connection handler"} has changed the ${subject} of a socket. That can restore what your backend has removed. ${fix}`,
  );
  return false;
}

/** The socket whose second run seems to be the caller. */
const callingSocket = () => context.getStore();

/**
 * Applies a `socketsJoin` or `socketsLeave` that counts to the sockets of this worker.
 * @param {() => void} apply
 */
function applyCall(apply) {
  const before = isApplyingCall;
  isApplyingCall = true;
  try {
    apply();
  } finally {
    isApplyingCall = before;
  }
}

module.exports = { applyCall, callingSocket, dropsWrite, endRun, runFor };
