// Chooses the async context of the link, which all handlers inherit. They see a store around the application's start,
// but never that of a request: the events of all clients would otherwise land in its trace.
"use strict";

const { AsyncResource } = require("node:async_hooks");

const atLoad = new AsyncResource("FlotillaLink");

/**
 * Whether a request can be the caller. Node.js has no public way to ask that synchronously.
 * @param {any} httpServer of Socket.IO
 */
function mayBeInRequest(httpServer) {
  if (httpServer?._connections !== 0) return true;
  // A request to another server of the process can create this one.
  /** @type {any[]} */
  const handles = /** @type {any} */ (process)._getActiveHandles?.() ?? [];
  return handles.some((handle) => handle.server && handle._httpMessage);
}

/**
 * @template T
 * @param {() => T} run
 */
const outsideRequests = (run) => atLoad.runInAsyncScope(run);

/**
 * @template T
 * @param {(value: T) => void} callback
 * @returns {(value: T) => void} calls it in the present context
 */
function keepContext(callback) {
  const resource = new AsyncResource("FlotillaMiddleware");
  return (value) => resource.runInAsyncScope(callback, undefined, value);
}

module.exports = { keepContext, mayBeInRequest, outsideRequests };
