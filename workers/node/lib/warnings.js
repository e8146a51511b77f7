// Reports problems that do not end the process.
"use strict";

/** @type {Set<string>} */
const reported = new Set();

/**
 * @param {string} message
 * @param {string} [code] of a node's `warning`
 */
const warn = (message, code) => process.emitWarning(message, { type: "FlotillaWarning", code });

/**
 * For problems that clients can cause at any rate.
 * @param {string} kind one of a fixed set of names
 * @param {string} message
 */
function warnOnce(kind, message) {
  if (!reported.has(kind)) warn(`${message}. This warning is not repeated`);
  reported.add(kind);
}

module.exports = { warn, warnOnce };
