// Finds two Socket.IO servers of one process that would share the clients of a cluster.
//
// A server that the application reaches through its own routing function never starts. It counts from its first use,
// because a server that is never used does no harm.
"use strict";

const { handlersOf } = require("./program");
const { workers } = require("./shutdown");

/** @import { Worker } from "../worker" */
/** @typedef {"clients" | "calls"} Use whether clients are sent to the server, or it only broadcasts */

const TWO_SERVERS =
  "This process has two Socket.IO servers for one cluster, and each would get clients of the other. " +
  "Set FLOTILLA_SERVER to 1 or 2, to choose one for the cluster by the order of creation, or pass { flotilla: false } to the other. " +
  "If both have the same handlers, pass both the same flotilla.application";

/** @type {Map<Worker, Use>} the servers that are used, and have neither started nor closed */
const usesWithoutStart = new Map();

/**
 * Nodes give any client to any worker. So two servers of one process may share a cluster only if the code says that
 * they are the same application.
 * @param {Worker} one
 * @param {Worker} other
 */
function wouldMixClients({ options: one }, { options: other }) {
  if (one.isNamedInCode && other.isNamedInCode && one.application === other.application) return false;
  return one.urls.some((url) => other.urls.some(({ href }) => href === url.href));
}

/**
 * The source of the server's checks and `connection` handlers, and its path unless that is the default.
 * @param {Worker} worker
 * @returns {string[]}
 */
function traitsOf({ server, engine }) {
  const path = String(engine.opts.path ?? server.path()).replace(/^\/socket\.io\/?$/, "");
  return [...handlersOf({ server, engine }), path].filter(Boolean).map(String);
}

/**
 * Applications also create a second server only to broadcast, without handlers or from the same module.
 * @param {Worker} unstarted
 * @param {Use} use
 * @param {Worker} started
 */
function conflicts(unstarted, use, started) {
  if (!wouldMixClients(unstarted, started)) return false;
  if (use === "clients") return true;
  const known = new Set(traitsOf(started));
  return traitsOf(unstarted).some((trait) => !known.has(trait));
}

const runningWorkers = () => [...workers].filter(({ isStopped }) => !isStopped);

/** @param {Worker} worker that is about to start */
function hasRival(worker) {
  return (
    runningWorkers().some((other) => wouldMixClients(worker, other)) ||
    [...usesWithoutStart].some(([other, use]) => other !== worker && conflicts(other, use, worker))
  );
}

/**
 * @param {Worker} worker that has not started
 * @param {Use} use
 * @returns {boolean} whether the use conflicts with a running server
 */
function noteUse(worker, use) {
  if (usesWithoutStart.get(worker) !== "clients") usesWithoutStart.set(worker, use);
  return runningWorkers().some((other) => conflicts(worker, use, other));
}

/** @param {Worker} worker that starts or closes */
const forgetUse = (worker) => void usesWithoutStart.delete(worker);

module.exports = { TWO_SERVERS, forgetUse, hasRival, noteUse };
