// Says why a process that has FLOTILLA_URL becomes a worker, and warns if its clients cannot reach the cluster.
"use strict";

const cluster = /** @type {import("node:cluster").Cluster} */ (/** @type {unknown} */ (require("node:cluster")));
const { isMainThread } = require("node:worker_threads");
const { hasChildWithoutRegister, watchChildren } = require("./child-processes");
const { role, variable } = require("../options");
const { clearInterval, clearTimeout, setInterval, setTimeout } = require("../timers");
const { printOnce } = require("../warnings");

const PATIENCE_MS = 5000;
const BUNDLED =
  "This process has FLOTILLA_URL, but its Socket.IO server takes no clients of the cluster. " +
  'register cannot replace code inside a bundle: mark socket.io as external, or import "@flotilla/socket.io" in its place';
const PLAIN_CHILD =
  "This process has no Socket.IO server, and has started a Node.js process without register. A server there takes no " +
  'clients of the cluster. Put NODE_OPTIONS="--require @flotilla/socket.io/register" before your command, and let your ' +
  "launcher pass NODE_OPTIONS to its child processes";
const NOT_STARTED =
  "A Socket.IO server gets requests, but has not started, so they fail. " +
  "Call io.start() when its handlers are ready, or attach it to the HTTP server that listens";
/** Parts of the listeners that Socket.IO adds to an HTTP server. A minifier keeps strings and the names of properties. */
const SOCKET_IO_LISTENER = /intercepting request for path|\.clientPathRegex\b|\.destroyUpgrade\b/;

let hasStarted = false;
/** @type {NodeJS.Timeout | undefined} */
let checks;
/** @type {NodeJS.Timeout | undefined} */
let forcedStart;

const hasClusterWorkers = () => Object.keys(cluster.workers ?? {}).length > 0;

/** Whether a port has a copy of Socket.IO. Only this undocumented method lists the servers of a process. */
function hasBundledServer() {
  /** @type {import("node:events").EventEmitter[]} */
  const handles = /** @type {any} */ (process)._getActiveHandles?.() ?? [];
  const listeners = handles.flatMap((handle) =>
    ["request", "upgrade"].flatMap((name) => handle?.listeners?.(name) ?? []),
  );
  return listeners.some((listener) => SOCKET_IO_LISTENER.test(String(listener)));
}

function checkProcess() {
  if (hasChildWithoutRegister()) printOnce("child", PLAIN_CHILD);
  if (hasBundledServer()) printOnce("bundle", BUNDLED);
}

/** For `register`. The checks go on until the process loads a Socket.IO that `register` has replaced. */
function expectServer() {
  if (!isMainThread || !variable("FLOTILLA_URL") || role() === "job") return;
  checks = setInterval(checkProcess, PATIENCE_MS).unref();
  // A trial gives `register` to each child.
  if (!variable("FLOTILLA_TRY_OPTION")) watchChildren();
  // A launcher may exit as soon as it has started a daemon.
  process.once("exit", checkProcess);
}

function notePackage() {
  clearInterval(checks);
  process.off("exit", checkProcess);
}

/** @param {(why: string) => unknown} start of a server that uses the cluster */
function noteServer(start) {
  if (role() !== "worker") return;
  // The application gets this time to add its middleware. The timer also keeps the process alive.
  forcedStart ??= setTimeout(() => hasStarted || hasClusterWorkers() || start("FLOTILLA_ROLE is worker"), PATIENCE_MS);
}

/** Called for a client's request to a server that has not started. */
function noteEarlyRequest() {
  if (!role()) printOnce("not started", NOT_STARTED);
}

/** @param {string} why */
function noteStart(why) {
  if (!hasStarted)
    process.stderr.write(`Flotilla: this process becomes a worker, because ${why}. FLOTILLA_ROLE=job prevents that\n`);
  clearTimeout(forcedStart);
  hasStarted = true;
}

module.exports = { expectServer, hasClusterWorkers, noteEarlyRequest, notePackage, noteServer, noteStart };
