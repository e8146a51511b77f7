// Turns an exception or a rejected promise of the application's handshake code into the refusal of that handshake.
"use strict";

const { abortAtException } = require("./attempts");

/** @typedef {(request: any, response: any, next: (error?: unknown) => void) => unknown} Middleware */

/**
 * Calls a function whose last argument is a callback for an error and a result. That callback runs at most once.
 * @param {Function} run
 * @param {unknown[]} args
 * @param {(error?: any, result?: any) => void} callback
 */
function callGuarded(run, args, callback) {
  let isDone = false;
  /** @type {typeof callback} */
  const finish = (error, result) => {
    if (isDone) return;
    isDone = true;
    callback(error, result);
  };
  Promise.try(() => run(...args, finish)).catch((error) => finish(error || new Error("rejected without a reason")));
}

/**
 * Older versions of Engine.IO catch nothing.
 * @param {Middleware} middleware
 * @returns {Middleware}
 */
const guardMiddleware = (middleware) => (request, response, next) => callGuarded(middleware, [request, response], next);

/**
 * The package `cors` drops the promises of the application's functions.
 * @param {any} option `cors` of Socket.IO
 * @returns {(request: any, done: (error: unknown, options?: unknown) => void) => void} an equal option
 */
function guardCors(option) {
  return (request, done) => {
    /** @type {(step: Function) => (error: unknown, result?: unknown) => void} `cors` throws if the response has left. */
    const guarded = (step) => (error, result) => abortAtException(request, () => step(error, result));
    /** @type {(error: unknown, options?: any) => void} */
    const use = (error, options) => {
      if (error || typeof options?.origin !== "function") return guarded(done)(error, options);
      /** @type {(origin: unknown, decide: () => void) => void} */
      const origin = (origin, decide) => callGuarded(options.origin, [origin], guarded(decide));
      guarded(done)(null, { ...options, origin });
    };
    if (typeof option === "function") callGuarded(option, [request], use);
    else use(null, option);
  };
}

module.exports = { guardCors, guardMiddleware };
