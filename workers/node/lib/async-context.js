// Keeps the async context in which the package was loaded. A link that a request has started would otherwise put
// the events of all clients into the trace of that request.
"use strict";

const { AsyncResource } = require("node:async_hooks");

const atLoad = new AsyncResource("FlotillaLink");

/**
 * @template T
 * @param {() => T} run
 */
const outsideRequests = (run) => atLoad.runInAsyncScope(run);

module.exports = { outsideRequests };
