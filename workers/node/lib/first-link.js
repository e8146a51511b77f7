// Tells the user that the worker has reached a node, and which `compatibility` applies.
"use strict";

const { Console } = require("node:console");
const { DEFAULT_VERSION, isAtLeast, selectVersion } = require("./compatibility");
const { printWarning } = require("./warnings");

let hasWarned = false;

/**
 * Writes to standard error, and not to the global console, which tests and loggers replace.
 * @param {URL} url
 * @param {import("./link").Welcome} welcome
 */
function reportLink({ host }, welcome) {
  const line = `Flotilla: linked to the node ${welcome.node} at ${host}, with compatibility ${selectVersion(welcome)}`;
  new Console(process.stderr).log("%s", line);
}

/** @param {import("./link").Welcome} welcome */
function warnOfOlderNode(welcome) {
  const own = selectVersion(welcome);
  const ofNode = welcome.compatibility || DEFAULT_VERSION;
  if (hasWarned || isAtLeast(ofNode, own)) return;
  hasWarned = true;
  printWarning(
    `FLOTILLA_COMPATIBILITY is ${own}, but the node ${welcome.node} behaves like ${ofNode}. Set compatibility = "${own}" on all nodes`,
  );
}

module.exports = { reportLink, warnOfOlderNode };
