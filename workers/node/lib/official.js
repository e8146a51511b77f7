// Loads npm's `socket.io`, on which this package builds.
"use strict";

const { EventEmitter } = require("node:events");
const { warn } = require("./warnings");

const FIX = "Run: npm install socket.io@4.8";
const ALIAS =
  "An alias resolves socket.io to @flotilla/socket.io, which needs the real socket.io. " +
  'Remove the alias, and import "@flotilla/socket.io" in your own code';

/** The private names that this package calls or replaces. Those of methods end with parentheses. */
const PRIVATE_NAMES = {
  Server: "_checkNamespace() attachServe() initEngine() _nsps _opts _parser parentNsps",
  Engine: "_applyMiddlewares() _computePath() handshake() init() verify()",
  Namespace: "_doConnect() _initAdapter() _onServerSideEmit() _remove() emitReserved() run() _fns",
  Socket:
    "_cleanup() _onclose() _onconnect() _onerror() _onpacket() ack() dispatch() emitReserved() emitUntyped() leaveAll() " +
    "newBroadcastOperator() notifyOutgoingListeners() onevent() packet() run() acks flags fns",
};

/**
 * Only an instance has the fields, so this looks for them in the source, unless a wrapper hides that.
 * @param {Function} type
 * @param {string} name
 */
function hasName(type, name) {
  if (name.endsWith("()")) return name.slice(0, -2) in type.prototype;
  return !String(type).startsWith("class") || new RegExp(`\\b${name}\\b`).test(String(type));
}

/** @returns {any} Its types hide the private methods that this package replaces. */
function load() {
  try {
    return require("socket.io");
  } catch (cause) {
    if (/** @type {NodeJS.ErrnoException} */ (cause).code !== "MODULE_NOT_FOUND") throw cause;
    throw new Error(`@flotilla/socket.io cannot load socket.io. ${FIX}`, { cause });
  }
}

const official = load();
const { Server, Namespace, Socket } = official;
// This package is still loading, so it has no exports yet. Socket.IO 1 and 2 export a function.
if (typeof official !== "function" && !Server) throw new Error(ALIAS);
if (!Namespace?.prototype._createSocket) throw new Error(`@flotilla/socket.io needs socket.io 4.6 to 4.8. ${FIX}`);

/** The server class of Socket.IO's own copy of Engine.IO, which this package may be unable to resolve by its name. */
const Engine = new Server({ serveClient: false }).attach(new EventEmitter()).engine.constructor;

/** @type {Record<"Engine" | "Server" | "Namespace" | "Socket", new (...args: unknown[]) => any>} */
const classes = { Engine, Server, Namespace, Socket };

const missing = Object.entries(classes).flatMap(([owner, type]) =>
  PRIVATE_NAMES[/** @type {keyof typeof classes} */ (owner)]
    .split(" ")
    .filter((name) => !hasName(type, name))
    .map((name) => `${owner}.${name}`),
);
if (missing.length > 0) warn(`This version of socket.io lacks ${missing.join(", ")}, so a worker can fail. ${FIX}`);

module.exports = classes;
