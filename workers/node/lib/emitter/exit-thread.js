// Sends the last calls of an exiting process from a thread, because the process's own event loop no longer runs.
"use strict";

const Module = require("node:module");
const { MessageChannel, Worker, receiveMessageOnPort } = require("node:worker_threads");

/**
 * @typedef {{ options: import("../../emitter").EmitterOptions, calls: import("./push-queue").Request[] }} Backlog
 * @typedef {{ confirmed: number, failure?: string }} Result
 */

const EXIT_WAIT_MS = 2000;

/**
 * Runs in the thread. Reports each call as the index of its backlog and its error message, if any.
 * @param {{ backlogs: Backlog[], port: import("node:worker_threads").MessagePort, done: Int32Array }} data
 */
async function sendBacklogs({ backlogs, port, done }) {
  const { PushClient } = require("./push-client");
  const { PushQueue } = require("./push-queue");
  const outcomes = backlogs.flatMap(({ options, calls }, index) => {
    if (calls.length === 0) return [];
    const queue = new PushQueue(new PushClient(options), false);
    return calls.map((call) =>
      queue.add(call).then(
        () => port.postMessage([index]),
        (error) => port.postMessage([index, error.message]),
      ),
    );
  });
  await Promise.all(outcomes);
  Atomics.store(done, 0, 1);
  Atomics.notify(done, 0);
}

/**
 * Blocks until all calls have an outcome, but for at most `EXIT_WAIT_MS`.
 * @param {Backlog[]} backlogs
 * @returns {Result[]} one per backlog
 */
function sendAtExit(backlogs) {
  /** @type {Result[]} */
  const results = backlogs.map(() => ({ confirmed: 0 }));
  if (backlogs.every(({ calls }) => calls.length === 0)) return results;
  // In a bundle, the thread would load the whole application again.
  if (!(module instanceof Module) || !__filename.endsWith("exit-thread.js")) return results;
  const { port1, port2 } = new MessageChannel();
  const done = new Int32Array(new SharedArrayBuffer(4));
  try {
    const code = `require(${JSON.stringify(__filename)}).sendBacklogs(require("node:worker_threads").workerData)`;
    const workerData = { backlogs, port: port2, done };
    // The application's preloads must not run again. Yarn's Plug'n'Play needs its own to read this file.
    const options = process.versions.pnp
      ? {}
      : { execArgv: [], env: { ...process.env, NODE_OPTIONS: "", FLOTILLA_TRY_FOLDER: "" } };
    new Worker(code, { eval: true, workerData, transferList: [port2], ...options }).unref();
  } catch (error) {
    return backlogs.map(() => ({ confirmed: 0, failure: `Cannot start a thread: ${error}` }));
  }
  Atomics.wait(done, 0, 0, EXIT_WAIT_MS);
  for (let report; (report = receiveMessageOnPort(port1));) {
    const [index, failure] = report.message;
    if (failure) results[index].failure ??= failure;
    else results[index].confirmed += 1;
  }
  return results;
}

module.exports = { sendAtExit, sendBacklogs };
