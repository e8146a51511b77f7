// Hands the clients of all servers in this process over when the process ends.
"use strict";

/** @import { Worker } from "./worker" */

/** @type {Set<Worker>} */
const workers = new Set();

async function onSigterm() {
  // An application that listens for the signal decides itself when it closes its servers.
  if (process.listenerCount("SIGTERM") > 0) return;
  await Promise.all([...workers].map((worker) => worker.stop()));
  process.exit();
}

/** @param {number} code */
function onExit(code) {
  for (const worker of workers) worker.exit(code);
}

/** @param {Worker} worker */
function watchProcess(worker) {
  if (workers.size === 0) process.prependOnceListener("SIGTERM", onSigterm).on("exit", onExit);
  workers.add(worker);
}

/** @param {Worker} worker */
function unwatchProcess(worker) {
  workers.delete(worker);
  if (workers.size === 0) process.off("SIGTERM", onSigterm).off("exit", onExit);
}

module.exports = { unwatchProcess, watchProcess };
