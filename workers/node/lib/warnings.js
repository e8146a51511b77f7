// Reports problems that do not end the process.
"use strict";

const { Console } = require("node:console");

/** @type {Set<string>} */
const reported = new Set();

/**
 * @param {string} message
 * @param {string} [code] of a node's `warning`
 */
const warn = (message, code) => process.emitWarning(message, { type: "FlotillaWarning", code });

/**
 * For a set-up that still works. This is no process warning, because some programs exit at a process warning.
 * @param {string} message
 */
const printWarning = (message) => new Console(process.stderr).log("FlotillaWarning: %s", message);

/**
 * For a fact that needs no action. Writes to standard error, and not to the global console, which tests and loggers replace.
 * @param {string} message
 */
const printNotice = (message) => new Console(process.stderr).log("Flotilla: %s", message);

/**
 * For problems that clients can cause at any rate.
 * @param {string} kind one of a fixed set of names
 * @param {string} message
 */
function warnOnce(kind, message) {
  if (!reported.has(kind)) warn(`${message}. This warning is not repeated`);
  reported.add(kind);
}

/**
 * Like `warnOnce`, with `printWarning`.
 * @type {typeof warnOnce}
 */
function printOnce(kind, message) {
  if (!reported.has(kind)) printWarning(`${message}. This warning is not repeated`);
  reported.add(kind);
}

/**
 * Like `warnOnce`, for a process that may exit before `process.emitWarning` prints.
 * @type {typeof warnOnce}
 */
function warnNow(kind, message) {
  if (!reported.has(kind)) console.error(`FlotillaWarning: ${message}`);
  reported.add(kind);
}

/**
 * @param {string} emitter
 * @param {string | symbol} event that only npm's server emits
 */
function warnOfSilentEvent(emitter, event) {
  const subject = `"${String(event)}" of ${emitter}`;
  warnOnce(subject, `A listener for ${subject} will never run, because the nodes hold the connections`);
}

/**
 * @param {string} name of an option or a member of npm's server
 * @param {string} fix
 */
function warnOfIgnored(name, fix) {
  warnOnce(name, `${name} has no effect, because the nodes hold the connections. ${fix}`);
}

module.exports = { printNotice, printOnce, printWarning, warn, warnNow, warnOfIgnored, warnOfSilentEvent, warnOnce };
