// Hands the clients of all servers in this process over when the process ends.
"use strict";

const { EventEmitter } = require("node:events");
const { isMainThread } = require("node:worker_threads");
const { hasClusterWorkers } = require("./idle-process");
const { expectsStandbys, variable } = require("../options");
const { exitWithoutShutdown } = require("../standby/takeover");
const { warnNow } = require("../warnings");

/** @import { Worker } from "../worker" */

/** pm2 stops a process with SIGINT. */
const SIGNALS = ["SIGTERM", "SIGINT"];
/** A process that has started no server in this time is a job, which needs its own shutdown code. */
const LONGEST_START_SECONDS = 300;

/** @type {Set<Worker>} the workers that have started and not ended */
const workers = new Set();

const EARLY_EXIT =
  "process.exit() has ended this worker without a handover, so running handlers lose their acks. " +
  "Call `await io.close()` before it, or start the application with `register`";

/** @type {Set<Worker>} the workers that were running at a signal */
const exiting = new Set();
/** From a signal until the last worker has ended. */
let awaitsHandover = false;
let hasPatchedExit = false;
let hasStarted = false;

async function stopAll() {
  await Promise.all([...workers].map((worker) => worker.stop()));
  for (const { takeover } of exiting) takeover.exitIfOld();
}

const mustDelayExit = () => awaitsHandover || [...exiting].some(({ dispatcher }) => dispatcher?.delaysExit);

async function untilExit() {
  await stopAll();
  // A supervisor repeats its SIGTERM, which would end a process without a listener.
  const ignore = () => {};
  process.on("SIGTERM", ignore);
  for (const { dispatcher } of exiting) await dispatcher?.untilExit();
  process.off("SIGTERM", ignore);
}

function noteSignal() {
  for (const worker of workers) {
    worker.isExiting = true;
    exiting.add(worker);
    worker.proxy.endClientsOfClosedServers();
  }
}

/** @param {string} signal */
async function onSignal(signal) {
  const isAlone = process.listenerCount(signal) === 0;
  noteSignal();
  // Nothing can hold the other listeners back any more.
  for (const worker of isAlone ? [] : workers) {
    if (!worker.takeover.mayHaveOldData) continue;
    worker.link?.send("drain");
    worker.link?.send("release");
    worker.link?.flushAtExit();
    worker.takeover.exitIfOld();
  }
  awaitsHandover = true;
  delayExit();
  // A supervisor repeats the SIGTERM that its whole group has got. That must not end the process either.
  if (signal === "SIGTERM")
    process.nextTick(() => workers.size > 0 && process.prependOnceListener("SIGTERM", onSignal));
  // An application that listens for the signal decides itself when it closes its servers.
  if (!isAlone) return;
  await untilExit();
  process.exit();
}

/**
 * Launchers and libraries also listen for signals, and end the process without closing a server. So from a signal on,
 * their `process.exit` and a signal of the process to itself start the handover, and take effect after it and its Observables.
 * The application's own `process.exit` is not delayed, because the code behind it must not run.
 */
function delayExit() {
  if (hasPatchedExit) return;
  hasPatchedExit = true;
  const { exit, kill } = process;
  /** @type {(...args: [code?: number]) => unknown} */
  function exitLater(...args) {
    if (mustDelayExit() && isCalledByDependency(exitLater)) return untilExit().then(() => exitLater(...args));
    if (awaitsHandover) warnNow("early exit", EARLY_EXIT);
    return exit(...args);
  }
  /** @type {typeof process.kill} */
  function killLater(pid, signal = "SIGTERM") {
    if (pid !== process.pid || !SIGNALS.includes(String(signal))) return kill(pid, signal);
    if (mustDelayExit()) {
      untilExit().then(() => killLater(pid, signal));
      return true;
    }
    if (process.listenerCount(String(signal)) === 0) onExit(0);
    return kill(pid, signal);
  }
  Object.assign(process, { exit: exitLater, kill: killLater });
}

/** @param {Function} running */
function isCalledByDependency(running) {
  const trace = { stack: "" };
  Error.captureStackTrace(trace, running);
  return /[\\/]node_modules[\\/]/.test(String(trace.stack).split("\n")[1] ?? "");
}

/** @param {number} code */
function onExit(code) {
  for (const worker of new Set([...workers, ...exiting])) worker.exit(code);
}

/** @param {string} signal */
function onSignalBeforeStart(signal) {
  // A primary process serves nobody, and its listeners stop its children.
  if (!hasClusterWorkers() && process.uptime() < LONGEST_START_SECONDS) exitWithoutShutdown();
  endStartGuard();
  if (process.listenerCount(signal) === 0) process.kill(process.pid, signal);
}

function endStartGuard() {
  for (const signal of SIGNALS) process.off(signal, onSignalBeforeStart);
}

/** A process that is stopped before it listens has never been active, so its shutdown code would save old data. */
function guardStart() {
  const isWorker = isMainThread && variable("FLOTILLA_URL") && variable("FLOTILLA_ROLE") !== "job";
  if (hasStarted || !isWorker || !expectsStandbys() || variable("FLOTILLA_TAKEOVER") === "immediate") return;
  endStartGuard();
  for (const signal of SIGNALS) process.prependListener(/** @type {NodeJS.Signals} */ (signal), onSignalBeforeStart);
}

/** @param {Worker} worker */
function watchProcess(worker) {
  if (workers.size === 0) {
    for (const signal of SIGNALS) process.prependOnceListener(/** @type {NodeJS.Signals} */ (signal), onSignal);
    process.off("exit", onExit).on("exit", onExit);
  }
  workers.add(worker);
  hasStarted = true;
  endStartGuard();
}

/** @param {Worker} worker */
function unwatchProcess(worker) {
  workers.delete(worker);
  if (workers.size > 0) return;
  awaitsHandover = false;
  for (const signal of SIGNALS) process.off(signal, onSignal);
  if (exiting.size === 0) process.off("exit", onExit);
}

/**
 * A launcher hides its own listeners from `process.listeners`. tsx kills a process whose listener does not answer at once.
 * @param {string} signal
 */
function hiddenListeners(signal) {
  /** @type {Function[]} */
  const visible = process.listeners(/** @type {NodeJS.Signals} */ (signal));
  return EventEmitter.prototype.listeners.call(process, signal).filter((listener) => !visible.includes(listener));
}

/**
 * Holds a signal back from the application's listeners until the handover is complete. An unchanged application would
 * exit at once, close its database under running handlers, or disconnect the clients of the whole cluster.
 * Node.js binds `process.emit` when a signal gets its first listener, so this must run before the application.
 */
function handOverBeforeListeners() {
  /** @type {Function} */
  const emit = process.emit;
  let isHolding = false;
  /** @type {(this: unknown, event: string, ...args: unknown[]) => any} */
  function emitAfterHandover(event, ...args) {
    if (!SIGNALS.includes(event) || workers.size === 0) return emit.call(this, event, ...args);
    for (const listener of hiddenListeners(event)) listener.call(process, event, ...args);
    if (isHolding) return true;
    isHolding = true;
    noteSignal();
    stopAll().then(() => {
      isHolding = false;
      delayExit();
      if (!emit.call(process, event, ...args)) untilExit().then(() => process.exit());
    });
    return true;
  }
  process.emit = /** @type {any} */ (emitAfterHandover);
}

module.exports = { guardStart, handOverBeforeListeners, unwatchProcess, watchProcess, workers };
