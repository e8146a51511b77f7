// Hands the clients of all servers in this process over when the process ends.
"use strict";

/** @import { Worker } from "./worker" */

/** pm2 stops a process with SIGINT. */
const SIGNALS = ["SIGTERM", "SIGINT"];

/** @type {Set<Worker>} the workers that have started and not ended */
const workers = new Set();

const stopAll = () => Promise.all([...workers].map((worker) => worker.stop()));

/** @param {string} signal */
async function onSignal(signal) {
  // An application that listens for the signal decides itself when it closes its servers.
  if (process.listenerCount(signal) > 0) return;
  await stopAll();
  process.exit();
}

/** @param {number} code */
function onExit(code) {
  for (const worker of workers) worker.exit(code);
}

/** @param {Worker} worker */
function watchProcess(worker) {
  if (workers.size === 0) {
    for (const signal of SIGNALS) process.prependOnceListener(/** @type {NodeJS.Signals} */ (signal), onSignal);
    process.on("exit", onExit);
  }
  workers.add(worker);
}

/** @param {Worker} worker */
function unwatchProcess(worker) {
  workers.delete(worker);
  if (workers.size > 0) return;
  for (const signal of SIGNALS) process.off(signal, onSignal);
  process.off("exit", onExit);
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
    if (isHolding) return true;
    isHolding = true;
    stopAll().then(() => {
      isHolding = false;
      if (!emit.call(process, event, ...args)) process.exit();
    });
    return true;
  }
  process.emit = /** @type {any} */ (emitAfterHandover);
}

module.exports = { handOverBeforeListeners, unwatchProcess, watchProcess, workers };
