// Says why a process that has FLOTILLA_URL becomes a worker, or why it is none some seconds after its start.
"use strict";

const cluster = /** @type {import("node:cluster").Cluster} */ (/** @type {unknown} */ (require("node:cluster")));
const { isMainThread } = require("node:worker_threads");
const { hasChildWithoutRegister, watchChildren } = require("./child-processes");
const { role, variable } = require("./options");
const { clearInterval, clearTimeout, setInterval, setTimeout } = require("./timers");
const { printOnce, warn } = require("./warnings");

const PATIENCE_MS = 5000;
const NO_SERVER =
  "This process has FLOTILLA_URL, but has created no Socket.IO server so far, so it takes no clients. " +
  "That is right during a slow start. Otherwise the server may be bundled. " +
  'register cannot reach into a bundle: mark socket.io as external, or import "@flotilla/socket.io" in its place. ' +
  "If a request creates the server, as in an API route of Next.js, send that request after each start";
const PLAIN_CHILD =
  "This process has no Socket.IO server, and has started a Node.js process without register. A server there takes no " +
  'clients of the cluster. Put NODE_OPTIONS="-r @flotilla/socket.io/register" before your command, and let your ' +
  "launcher pass that variable on";
const NOT_CHOSEN =
  "This process has FLOTILLA_URL, but takes no clients so far, because FLOTILLA_SERVER or { flotilla: false } " +
  "keeps each of its Socket.IO servers out of the cluster";
const NOT_STARTED =
  "A Socket.IO server takes no clients of the cluster so far, because it has no HTTP server that listens. " +
  "That is right during a slow start. Does the application never listen? Call io.start() when its handlers are ready. " +
  "For a job that only emits, FLOTILLA_ROLE=job ends this warning. Its calls arrive if it has FLOTILLA_PUSH_URL, " +
  "or uses @flotilla/socket.io/emitter";

/** @type {string | undefined} */
let reason;
let hasStarted = false;
/** @type {NodeJS.Timeout | undefined} */
let timer;
/** @type {NodeJS.Timeout | undefined} */
let forcedStart;

/** `NODE_OPTIONS` also loads `register` into npm, nodemon and the like, whose children speak for themselves. */
function isSupervisor() {
  const resources = process.getActiveResourcesInfo();
  return resources.includes("ProcessWrap") && (!resources.includes("TCPServerWrap") || hasClusterWorkers());
}

const hasClusterWorkers = () => Object.keys(cluster.workers ?? {}).length > 0;

function checkChildren() {
  if (reason === NO_SERVER && !hasStarted && !forcedStart && hasChildWithoutRegister()) printOnce("child", PLAIN_CHILD);
}

/** @param {string} why the reason to give, unless a later call knows more */
function expectWorker(why) {
  if (role() === "job" || hasStarted || forcedStart) return;
  if (reason !== NOT_STARTED) reason = why;
  timer ??= setInterval(() => {
    checkChildren();
    if (reason === NO_SERVER && isSupervisor()) return;
    clearInterval(timer);
    warn(String(reason));
  }, PATIENCE_MS).unref();
}

/** For `register`. */
function expectServer() {
  if (!isMainThread || !variable("FLOTILLA_URL")) return;
  expectWorker(NO_SERVER);
  watchChildren();
  // A launcher may exit as soon as it has started a daemon.
  process.once("exit", checkChildren);
}

/** @param {((why: string) => unknown) | undefined} start nothing for a server that does not use the cluster */
function noteServer(start) {
  process.off("exit", checkChildren);
  if (start && role() === "worker") {
    // The application gets this time to add its middleware. The timer also keeps the process alive.
    forcedStart ??= setTimeout(
      () => hasStarted || hasClusterWorkers() || start("FLOTILLA_ROLE is worker"),
      PATIENCE_MS,
    );
    clearInterval(timer);
  } else if (start) expectWorker(NOT_STARTED);
  else if (variable("FLOTILLA_URL")) expectWorker(NOT_CHOSEN);
}

/** @param {string} why */
function noteStart(why) {
  if (!hasStarted)
    process.stderr.write(`Flotilla: this process becomes a worker, because ${why}. FLOTILLA_ROLE=job prevents that\n`);
  clearTimeout(forcedStart);
  hasStarted = true;
  clearInterval(timer);
}

module.exports = { expectServer, noteServer, noteStart };
