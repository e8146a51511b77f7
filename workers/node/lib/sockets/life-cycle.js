// The life of a socket in this worker: its phases, its endings, and the facts that `calls/rules.js` needs about a call.
"use strict";

const { AsyncLocalStorage } = require("node:async_hooks");
const { debug } = require("../debug");
const { atMost, performance } = require("../timers");
const { warnNow, warnOnce } = require("../warnings");

/** @import { SocketHandle } from "./handle" */
/** @import { Effect, Target } from "../calls/rules" */

/** A socket passes these in rising order. */
const Phase = {
  ADMITTING: 0, // The middleware runs for a client that gets no packets yet, until the verdict.
  RESUMING: 1, // Middleware and `connection` handlers run for a connected client, whose events wait until `accept`.
  ACCEPTED: 2, // A new socket waits for the frame `connected`.
  OPEN: 3,
  ENDING: 4, // The `disconnect` handlers run.
  ENDED: 5,
};

/** No worker has finished the `connection` handlers of an unserved socket. One that is taken over gets a *second run*. */
const Origin = { NEW: 0, UNSERVED: 1, RECOVERED: 2, TAKEN_OVER: 3 };

/** A client that recovers has replaced its old socket. If a client outlives the link, its socket is handed over. */
const Cause = { REFUSED: 0, DISCONNECTED: 1, REPLACED: 2, HANDED_OVER: 3, LINK_LOST: 4 };

/** A `disconnect` handler that takes longer counts as ended. */
const MAX_HANDLER_MS = 60_000;
/** How long a socket that returns to this worker waits for those handlers. Its client's events wait, too. */
const RETURN_WAIT_MS = 5000;
/** How long calls reach a socket that a running worker has handed over, if the recovery window is shorter. */
const HANDED_OVER_MS = 120_000;
const LATE_EMIT =
  "This stopped worker still emits on a socket that it has handed over, and FLOTILLA_WORKER_DRAIN_TIMEOUT has passed. Such emits are dropped. " +
  "Stopping a worker does not run disconnect handlers, so clear the socket's timers at SIGTERM, or call process.exit() after `await io.close()`. " +
  "For an emit that must arrive, use io.to(socket.id)";
const HANDED_OVER =
  "A call on a socket was dropped, because the socket was handed over. To reach it, use io.to(socket.id)";
const LATE_CHANGE =
  "After a seamless handover, the second run of middleware or a connection handler seems to have called socketsJoin or socketsLeave " +
  "for other sockets after a wait. That can restore what your backend has removed. Skip the call if socket.recovered is true";

/** @type {AsyncLocalStorage<{ handle: SocketHandle, phase: number }>} A timer keeps it for ever, so it counts only in that phase. */
const context = new AsyncLocalStorage();
/** @type {Set<SocketHandle>} An enabled context slows down each promise of the process, so it ends with the last of these. */
const callers = new Set();
/** @type {Map<string, Promise<void>>} the ends of async `disconnect` handlers at a handover, by socket id */
const unfinished = new Map();
let hasPassedGate = false;
/** @type {SocketHandle | undefined} whose middleware or handler is on the stack, and has not waited yet */
let immediateCaller;

/**
 * Decides what happens to a call of the application.
 * @param {import("../worker").Worker} worker
 * @param {Effect} effect
 * @param {SocketHandle} [target] nothing for a call to many sockets
 * @param {(handle: SocketHandle) => boolean | undefined} [changes] for writes; `undefined` if it does not select that socket
 */
function gate(worker, effect, target, changes) {
  const run = callers.size > 0 ? context.getStore() : undefined;
  const handle = run && run.phase === run.handle.phase ? run.handle : undefined;
  const isStale = handle?.cause === Cause.HANDED_OVER;
  const isSecond = !isStale && changes && !hasPassedGate && isRepeated(effect, handle, target, changes);
  const isOwnEnd = target?.hasEnded && target === handle;
  const caller = isStale ? "stale disconnect" : isSecond ? "second run" : isOwnEnd ? "own disconnect" : "other";
  const state = target ? stateOf(target, effect) : "cluster";
  const decision = worker.outbound.decide(effect, caller, state);
  if (decision !== "drop") return decision;
  debug("dropping the effect %s, with the caller %s and the target %s", effect, caller, state);
  if (caller !== "other" || target?.cause !== Cause.HANDED_OVER || !target.wasServed) return decision;
  if (state === "overdue" && effect === "emit") warnNow("late emit", LATE_EMIT);
  else if (worker.isStopped && (!worker.link || target.dispatcher.placement)) worker.warnOfLostCall();
  else warnNow("handed over", HANDED_OVER);
  return decision;
}

/** @type {(handle: SocketHandle, effect: Effect) => Target} */
function stateOf(handle, effect) {
  if (!handle.hasEnded) return "connected";
  const { dispatcher, worker } = handle;
  const isStopping = worker.isStopped || worker.isExiting;
  const hasLostKey = dispatcher.placement && dispatcher.hasLetGo;
  if (!handle.wasServed || (isStopping && (hasLostKey || !worker.link))) return "ended";
  // An ack cannot outlast the number of its socket.
  if (effect === "ask" && !handle.isLingering) return "ended";
  // A node of 0.2.0 takes no names and reports no recovery window, so only a socket that is back here can be reached.
  const isReachable = worker.outbound.takesNames
    ? performance.now() < handle.reachableUntil
    : effect !== "disconnect" && handle.successor;
  // The second run of a slow handler repeats its emits, but not its writes.
  const isOnlyWrite = handle.hasClearedNote && (effect === "join" || effect === "session");
  const isDuplicate = handle.wasInterrupted && !isOnlyWrite && effect !== "leave" && effect !== "disconnect";
  if ((!isReachable || isDuplicate) && !handle.isLingering) return "ended";
  // With the placement "single", the role says whether the key has moved.
  if (hasLostKey && dispatcher.placement !== "single") return "key moved";
  // The application's shutdown code runs after the handlers for which the handover waits.
  if (!isStopping || (worker.isStarted && handle.isBusy(Infinity))) return "away";
  return isOverdue(worker) ? "overdue" : "released";
}

/** @param {import("../worker").Worker} worker */
const isOverdue = ({ link, dispatcher, options }) =>
  link?.isLingering && dispatcher && performance.now() >= dispatcher.stoppedAt + options.drainTimeout;

/** @param {SocketHandle} handle */
const isInSecondRun = ({ origin, phase }) => origin === Origin.TAKEN_OVER && phase === Phase.RESUMING;

/**
 * The writes of a second run would restore the rooms and session values that the backend has removed since the first.
 * The caller alone cannot decide: the callbacks of a database driver can have the context of any earlier call.
 * @param {Effect} effect
 * @param {SocketHandle | undefined} caller
 * @param {SocketHandle | undefined} target
 * @param {(handle: SocketHandle) => boolean | undefined} changes
 */
function isRepeated(effect, caller, target, changes) {
  const handle = target ?? caller;
  if (!handle || !isInSecondRun(handle)) return false;
  const isChange = changes(handle);
  if (isChange === undefined) {
    if (immediateCaller !== handle) warnOnce("second run: others", LATE_CHANGE);
    return immediateCaller === handle;
  }
  // Other code cannot find a socket that is in the middleware.
  if (caller === handle || !handle.socket.connected) return true;
  if (isChange) {
    const part = effect === "session" ? effect : "rooms";
    warnOnce(
      `second run: ${part}`,
      `After a seamless handover, code outside the awaited connection handler has changed the ${part} of a socket. That can restore what your backend has removed. ` +
        "If the write comes from a callback of the connection handler, use await there, or skip the write if socket.recovered is true",
    );
  }
  return false;
}

/** @param {() => void} apply makes writes that count even in a second run */
function behindGate(apply) {
  const before = hasPassedGate;
  hasPassedGate = true;
  try {
    apply();
  } finally {
    hasPassedGate = before;
  }
}

/**
 * Runs middleware or handlers of a socket, so that the gate knows their caller where that matters.
 * @template T
 * @param {SocketHandle} handle
 * @param {() => T} run
 */
function runFor(handle, run) {
  if (!isInSecondRun(handle) && handle.phase !== Phase.ENDING) return run();
  callers.add(handle);
  immediateCaller = handle;
  try {
    return context.run({ handle, phase: handle.phase }, run);
  } finally {
    immediateCaller = undefined;
  }
}

/** @type {(handle: SocketHandle, phase: number) => void} */
function enter(handle, phase) {
  handle.phase = phase;
  if (callers.delete(handle) && callers.size === 0) context.disable();
}

/**
 * Ends a socket. Only the first call counts.
 * @param {SocketHandle} handle
 * @param {number} cause
 * @param {{ reason?: string, refusal?: object }} [details] no reason if Socket.IO runs the `disconnect` handlers itself
 */
function end(handle, cause, { reason, refusal = { message: "The socket has ended" } } = {}) {
  if (handle.hasEnded) return;
  // The node holds back the whole connection until it has a verdict. After a handover, the next worker gives it.
  if (!handle.hasVerdict && cause !== Cause.HANDED_OVER) handle.send("refuse", refusal);
  handle.cause = cause;
  handle.isStale = true;
  handle.wasInterrupted = cause === Cause.HANDED_OVER && handle.runningPhaseHandlers > 0;
  const { recoveryWindowMs } = handle.dispatcher;
  const mayRecover = handle.hasRecovery && reason !== undefined && !reason.endsWith("namespace disconnect");
  const ms =
    cause === Cause.HANDED_OVER ? Math.max(recoveryWindowMs, HANDED_OVER_MS) : mayRecover ? recoveryWindowMs : 0;
  // The late writes of an interrupted second run would not be recognised as such.
  if (ms > 0 && !isInSecondRun(handle)) handle.reachableUntil = performance.now() + ms;
  enter(handle, Phase.ENDING);
  handle.unregister();
  if ((mayRecover || cause === Cause.HANDED_OVER) && handle.socket?.connected) return letGo(handle, reason);
  try {
    if (reason !== undefined) handle.socket?._onclose(reason);
  } finally {
    enter(handle, Phase.ENDED);
  }
}

/**
 * Runs the `disconnect` handlers of a socket that lives on, so that the gate recognises their calls. After a handover,
 * only a worker that keeps running must release its records and timers, so one that stops runs none of them.
 * @param {SocketHandle} handle
 */
function letGo(handle, reason = "handover") {
  const isHandedOver = handle.cause === Cause.HANDED_OVER;
  const { id, socket, worker } = handle;
  /** @type {(event: string, ...args: unknown[]) => void} */
  socket.emitReserved = (event, ...args) => {
    for (const listener of socket.rawListeners(event)) handle.extendPhase(listener.apply(socket, args));
  };
  try {
    if (!isHandedOver || !worker.isStopped) runFor(handle, () => socket._onclose(reason));
  } finally {
    delete socket.emitReserved;
    socket._forget();
    const ended = handle.phaseHandlers(MAX_HANDLER_MS)?.then(() => {
      if (unfinished.get(id) === ended) unfinished.delete(id);
      enter(handle, Phase.ENDED);
    });
    if (!ended) enter(handle, Phase.ENDED);
    else if (isHandedOver) unfinished.set(id, ended);
  }
}

/**
 * The same socket can return to this worker on its next link. A late handler would then remove the new records.
 * @param {string} id
 */
function unfinishedDisconnect(id) {
  const ended = unfinished.get(id);
  return ended && atMost(RETURN_WAIT_MS, ended);
}

module.exports = {
  Cause,
  Origin,
  Phase,
  behindGate,
  end,
  enter,
  gate,
  isOverdue,
  runFor,
  stateOf,
  unfinishedDisconnect,
};
