// Replaces every `socket.io` of the process by this package: `node -r @flotilla/socket.io/register app.js`.
"use strict";

const Module = require("node:module");
const { dirname, join } = require("node:path");
// A request may load Socket.IO much later, and a test may have replaced the timers by then.
require("./lib/link/async-context");
require("./lib/timers");
// The file of an earlier run must be gone, even if the application hangs before it loads Socket.IO.
require("./lib/process/ready-file");
const { isOfTool } = require("./lib/process/dev-tools");
const { expectServer, notePackage } = require("./lib/process/idle-process");
const { guardOldEmitter, noteReplacedEmitter } = require("./lib/adapters/old-senders");
const { defaults } = require("./lib/options");
const { packageName } = require("./lib/process/program");
const { handOverBeforeListeners } = require("./lib/process/shutdown");
const { hookSandboxes } = require("./lib/process/sandboxes");
const { CLIENT_FILE, ensureTestNode, isInTests } = require("./lib/process/test-node");
const { hideOption } = require("./lib/process/trial");

/** The main file of Socket.IO 3 and 4, and of Socket.IO 2. Frameworks often have a copy of their own. */
const MAIN_FILE = /[\\/]node_modules[\\/]socket\.io[\\/](dist|lib)[\\/]index\.js$/;
/** The main file of Socket.IO 0.9. */
const OLDEST_MAIN_FILE = /[\\/]node_modules[\\/]socket\.io[\\/]lib[\\/]socket\.io\.js$/;
const REDIS_EMITTER_FILE = /[\\/]node_modules[\\/]@socket\.io[\\/]redis-emitter[\\/]dist[\\/]index\.js$/;
const IN_BUNDLE =
  "@flotilla/socket.io/register cannot replace socket.io inside a bundle. Mark socket.io and @flotilla/socket.io as external, " +
  'or remove register and import "@flotilla/socket.io" in place of "socket.io"';

defaults.application = packageName;
if (/** @type {NodeJS.Module} */ (module).isPreloading) defaults.startMs = performance.now();
handOverBeforeListeners();
expectServer();
hideOption();

/** The main file of the copy that this package builds on. A bundle may have none. */
function findOwnCopy() {
  try {
    return require.resolve("socket.io");
  } catch {
    return "";
  }
}

const ownCopy = findOwnCopy();
/** Nothing if another loader than that of Node.js runs this file, as in a bundle. */
const packageFile = module instanceof Module && !process.versions.bun ? join(__dirname, "index.js") : undefined;
let hasBegunPackage = false;

/** @param {any} flotilla the exports of this package */
function replaceOwnCopy(flotilla) {
  /** @type {any} */
  const copy = require.cache?.[ownCopy];
  if (!copy) throw new Error(IN_BUNDLE);
  const original = copy.exports;
  // A file that has loaded Socket.IO before this one keeps the first `exports`.
  original.Server = flotilla.Server;
  // The hooks of OpenTelemetry and Sentry keep the exports in the module, under a symbol.
  for (const key of ["exports", ...Object.getOwnPropertySymbols(copy)])
    if (copy[key] === original) copy[key] = flotilla;
}

// Socket.IO is loaded as late as possible, because an instrumentation patches only the files that are loaded after it.
if (!packageFile || !ownCopy || require.cache[ownCopy]?.loaded) replaceOwnCopy(require("./index"));

/**
 * @param {{ exports: any }} target the module of `file`
 * @param {string} file
 * @param {() => void} load runs the file's own code
 */
function intercept(target, file, load) {
  if (isInTests && CLIENT_FILE.test(file)) ensureTestNode();
  const isOtherCopy = file !== ownCopy && (MAIN_FILE.test(file) || OLDEST_MAIN_FILE.test(file));
  // A tool's copy may be of any version. The application can share one outside the tool's folder.
  if (isOtherCopy && isOfTool(file.replace(/node_modules[\\/]socket\.io[\\/].*$/, ""))) notePackage();
  else if (isOtherCopy) {
    const flotilla = require("./index");
    const { replacementFor, warnOfFirstProtocol } = require("./lib/process/old-versions");
    const folder = dirname(dirname(file));
    if (MAIN_FILE.test(file))
      return void Object.assign(target, { filename: file, exports: replacementFor(folder, flotilla), loaded: true });
    warnOfFirstProtocol(folder);
  }
  if (REDIS_EMITTER_FILE.test(file)) {
    noteReplacedEmitter(file);
    load();
    target.exports.Emitter = require("./lib/emitter/redis-emitter").replacementOf(target.exports.Emitter);
    return;
  }
  hasBegunPackage ||= file === packageFile;
  load();
  guardOldEmitter(file, target);
  if (file === packageFile) replaceOwnCopy(target.exports);
  // The package loads this copy itself, and has no exports until it has finished.
  else if (file === ownCopy && (!hasBegunPackage || require.cache[String(packageFile)]?.loaded))
    replaceOwnCopy(require("./index"));
}

// `require` and `import` both end at the main file.
/** @type {{ exports: any, load(file: string): void }} */
const prototype = /** @type {any} */ (Module.prototype);
const { load } = prototype;
prototype.load = function (file) {
  intercept(this, file, () => load.call(this, file));
};

if (isInTests && packageFile) hookSandboxes((file) => MAIN_FILE.test(file) || REDIS_EMITTER_FILE.test(file));

// Only for `sandboxes.js`.
module.exports = { intercept };
