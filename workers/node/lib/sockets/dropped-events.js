// Tells the node about the events of clients that no handler has completed. The node counts them, and `watch` shows them.
"use strict";

const { nextTick } = require("../timers");

/** @typedef {"no_listener" | "rejected" | "handler_failed" | "socket_ended" | "cut"} Cause */

/** Stands for the `connection` handlers. Clients cannot send an event with this name. */
const CONNECT_EVENT = "connect";

const MAX_NAME_CHARS = 100;
const MAX_DETAIL_CHARS = 200;

/**
 * @param {import("./dispatcher").Dispatcher} dispatcher
 * @param {number} s the socket
 * @param {Cause} cause
 * @param {unknown} event its name
 * @param {any} [error] whatever the application has thrown
 */
function reportDropped({ link }, s, cause, event, error) {
  const isConnection = cause === "handler_failed" && event === CONNECT_EVENT;
  const message = typeof error === "string" ? error : error?.message;
  const detail = typeof message === "string" ? message.slice(0, MAX_DETAIL_CHARS).toWellFormed() : null;
  const name = String(event).slice(0, MAX_NAME_CHARS).toWellFormed();
  link.send("dropped", s, isConnection ? "connection_failed" : cause, name, detail);
}

/**
 * Learns the exception that is being thrown without catching it. After a `catch` and a `throw`, Node.js would print a
 * line of this package as the place of the crash.
 * @param {(error?: unknown) => void} report gets nothing if the application catches the exception
 */
function observeException(report) {
  let hasReported = false;
  /** @param {unknown} [error] */
  const end = (error) => {
    process.off("uncaughtExceptionMonitor", end);
    if (!hasReported) report(error);
    hasReported = true;
  };
  process.on("uncaughtExceptionMonitor", end);
  nextTick(end);
}

module.exports = { CONNECT_EVENT, observeException, reportDropped };
