// Refuses a `FLOTILLA_COMPATIBILITY` that asks for an older behaviour, and warns of a node that has one.
"use strict";

const { printOnce } = require("./warnings");

const VERSION = "0.1.9";
/** A node of 0.1.11 behaves like this version without the setting. */
const NODE_DEFAULT = "0.1.4";

/** @param {string} version */
function isOlder(version) {
  const lowest = VERSION.split(".").map(Number);
  const differences = version.split(".").map((part, index) => Number(part) - lowest[index]);
  return (differences.find((difference) => difference !== 0) ?? 0) < 0;
}

function checkCompatibility() {
  const version = process.env.FLOTILLA_COMPATIBILITY?.trim() || VERSION;
  if (!/^\d+\.\d+\.\d+$/.test(version))
    throw new Error(`FLOTILLA_COMPATIBILITY is "${version}". Remove it, or set it to ${VERSION}`);
  if (isOlder(version)) {
    throw new Error(
      `compatibility ${version} is not supported: this version always behaves like ${VERSION}. ` +
        `Set "${VERSION}" on Flotilla 0.1.11 first, and follow the upgrade steps of 0.2.0 in CHANGELOG.md`,
    );
  }
}

/** @param {import("./link").Welcome} welcome */
function warnOfOlderNode({ node, compatibility }) {
  const version = compatibility || NODE_DEFAULT;
  if (!isOlder(version)) return;
  printOnce(
    "older node",
    `The node ${node} behaves like ${version}, but this worker always behaves like ${VERSION}. Set compatibility = "${VERSION}" on all nodes`,
  );
}

module.exports = { checkCompatibility, warnOfOlderNode };
