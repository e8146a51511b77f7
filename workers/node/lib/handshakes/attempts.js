// Connects the engine's last step with whoever has given it a request: a copy from a node, or the application's own port.
"use strict";

const { inspect } = require("node:util");
const { printOnce } = require("../warnings");

/** @import { IncomingMessage, OutgoingHttpHeaders } from "node:http" */
/**
 * @typedef {(id: string) => Promise<{ headers: OutgoingHttpHeaders, body: string | Buffer }>} LastStep
 *   Returns the official engine's response to a polling handshake, for a connection with this sid.
 * @typedef {object} Attempt a request on its way through the application's HTTP stack
 * @property {(request: IncomingMessage, lastStep: LastStep) => unknown} acceptPolling
 * @property {(request: IncomingMessage, head: Buffer) => void} acceptUpgrade `head` is the response with status 101
 * @property {boolean} [isStored] whether the request is that of an open connection
 * @property {(message: string) => void} [noteForbidden] `allowRequest` refuses the client
 */

/**
 * The key is the request, or the stream of a copy, because the application may wrap a request before the engine gets it.
 * @type {WeakMap<object, Attempt>}
 */
const attempts = new WeakMap();

/** @param {IncomingMessage} request */
const attemptOf = (request) => attempts.get(request) ?? attempts.get(request.socket);

/**
 * For an exception that would end an official server. Clients can cause it at any rate.
 * @param {string} source
 * @param {unknown} error
 */
const reportException = (source, error) =>
  printOnce(`exception: ${source}`, `${source} has failed, so a handshake was rejected: ${inspect(error)}`);

/**
 * Ends a handshake at an exception that would end an official server.
 * @param {IncomingMessage} request
 * @param {() => unknown} run
 */
function abortAtException(request, run) {
  Promise.try(run).catch((error) => {
    reportException("The response to a handshake", error);
    request.socket.destroy();
  });
}

module.exports = { abortAtException, attemptOf, attempts, reportException };
