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
 * Replaces `sendBacklogs` in a bundle, where loading this file would run the whole application again. It is text, so
 * that no bundler rewrites it. It tries each node once, and sends only those calls as a batch that already left as one.
 */
const BUNDLED_SENDER = String.raw`
const { backlogs, port, done } = require("node:worker_threads").workerData;

async function readError(response) {
  if (response.statusCode < 300) return void response.resume();
  const answer = await require("node:stream/consumers").json(response).catch(() => undefined);
  const { code, message, happened } = answer?.error ?? {};
  return { message: "HTTP " + response.statusCode + (code ? " " + code + ": " + message : ""), happened };
}

function post(url, { key, tls }, idempotencyKey, channel, body) {
  const headers = { "content-type": "application/json" };
  if (key) headers.authorization = "Bearer " + key;
  if (idempotencyKey) headers["idempotency-key"] = idempotencyKey;
  if (channel) headers["flotilla-channel"] = encodeURIComponent(channel);
  let wasConnected = false;
  return new Promise((resolve) =>
    require("node:" + url.protocol.slice(0, -1))
      .request(url, { ...tls, method: "POST", headers, agent: false })
      .on("socket", (socket) => socket.once("connect", () => (wasConnected = true)))
      .on("response", (response) => resolve(readError(response)))
      .on("error", ({ message, code }) =>
        resolve({ message: message || code || "no response", happened: wasConnected ? "unknown" : "no" }),
      )
      .end(body),
  );
}

async function send(nodes, options, calls) {
  const key = calls[0].inFlight?.key ?? calls[0].key;
  const isBatch = calls.length > 1;
  const body = isBatch ? '{"calls":[' + calls.map((it) => '{"' + it.name + '":' + it.body + "}") + "]}" : calls[0].body;
  let failure;
  for (let left = nodes.length; left > 0; left--) {
    const url = new URL(nodes[0].trim());
    url.pathname = url.pathname.replace(/(\/v1)?\/*$/, "/v1/" + (isBatch ? "batch" : calls[0].name));
    const error = await post(url, options, key, calls[0].channel, body);
    if (!error) return undefined;
    failure = "The request to the node at " + url.host + " failed: " + error.message;
    nodes.push(nodes.shift());
    // Without a key, a call that may have happened must not be repeated.
    if (!key && error.happened !== "no") break;
  }
  return failure;
}

async function sendBacklog({ options, calls }, index) {
  const nodes = String(options.url).split(",");
  for (const request of Map.groupBy(calls, (call) => call.inFlight?.key ?? call).values()) {
    const failure = await send(nodes, options, request);
    request.forEach(() => port.postMessage([index, failure]));
  }
}

Promise.allSettled(backlogs.map(sendBacklog)).then(() => {
  Atomics.store(done, 0, 1);
  Atomics.notify(done, 0);
});
`;

/**
 * Blocks until all calls have an outcome, but for at most `EXIT_WAIT_MS`.
 * @param {Backlog[]} backlogs
 * @returns {Result[]} one per backlog
 */
function sendAtExit(backlogs) {
  /** @type {Result[]} */
  const results = backlogs.map(() => ({ confirmed: 0 }));
  if (backlogs.every(({ calls }) => calls.length === 0)) return results;
  const isBundled = !(module instanceof Module) || !__filename.endsWith("exit-thread.js");
  const { port1, port2 } = new MessageChannel();
  const done = new Int32Array(new SharedArrayBuffer(4));
  try {
    const code = isBundled
      ? BUNDLED_SENDER
      : `require(${JSON.stringify(__filename)}).sendBacklogs(require("node:worker_threads").workerData)`;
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
