// Loads npm's `socket.io`, on which this package builds.
"use strict";

const FIX = "Run: npm install socket.io@4.8";

/** @returns {any} Its types hide the private methods that this package replaces. */
function load() {
  try {
    return require("socket.io");
  } catch (cause) {
    if (/** @type {NodeJS.ErrnoException} */ (cause).code !== "MODULE_NOT_FOUND") throw cause;
    throw new Error(`@flotilla/socket.io cannot load socket.io. ${FIX}`, { cause });
  }
}

const { Server, Namespace, Socket } = load();
if (!Namespace?.prototype._createSocket) throw new Error(`@flotilla/socket.io needs socket.io 4.6 to 4.8. ${FIX}`);

/** @type {Record<"Server" | "Namespace" | "Socket", new (...args: unknown[]) => any>} */
const classes = { Server, Namespace, Socket };

module.exports = classes;
