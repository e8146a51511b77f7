// Asks `flotilla try` for the node of a test process. See node/src/program/try_command/test_nodes.rs.
//
// A process asks when it first loads the Socket.IO client, or creates a server or an emitter. A test runner does none
// of these, so each of its children asks for itself. The children of a test inherit its environment, and so its node.
"use strict";

const { randomUUID } = require("node:crypto");
const { existsSync, readFileSync, rmSync, writeFileSync } = require("node:fs");
const { join } = require("node:path");
const { runInThisContext } = require("node:vm");
const { isMainThread } = require("node:worker_threads");

const { FLOTILLA_TRY_TESTS: REQUESTS } = process.env;
/** The client loads this CommonJS module, also if it is imported as an ES module. */
const CLIENT_FILE = /[\\/]node_modules[\\/]xmlhttprequest-ssl[\\/]/;
/** Set on the global object of a sandbox that has its own node. */
const HAS_NODE = Symbol.for("flotilla.hasTestNode");
const POLL_MS = 10;
const TIMEOUT_MS = 60_000;

/**
 * Blocks, because the URLs must be known before the test's next line starts a child.
 * @param {string} request the path of the request's file
 * @returns {Record<string, string>} the environment variables of the node
 */
function waitForNode(request) {
  writeFileSync(request, "");
  for (let waitedMs = 0; !existsSync(`${request}.env`); waitedMs += POLL_MS) {
    if (waitedMs >= TIMEOUT_MS || !existsSync(request))
      throw new Error("`flotilla try` has not started a node for this test process. Its output has the cause");
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, POLL_MS);
  }
  const lines = readFileSync(`${request}.env`, "utf8").trim().split("\n");
  return Object.fromEntries(lines.map((line) => line.split("=")));
}

/** Does nothing outside the tests of `flotilla try`, or if the process already has a node. */
function ensureTestNode() {
  if (!REQUESTS) return;
  // Jest runs each file in a sandbox, with a copy of `process`. Children get the environment of the original.
  /** @type {NodeJS.Process} */
  const original = runInThisContext("process");
  const isSandbox = original !== process;
  const inherited = process.env.FLOTILLA_TRY_NODE;
  const isOfEarlierFile = isSandbox && inherited?.endsWith("-sandbox") && !(HAS_NODE in globalThis);
  if (inherited && !isOfEarlierFile) return;
  if (inherited?.startsWith(`${process.pid}-`)) rmSync(join(REQUESTS, inherited), { force: true });

  const name = `${process.pid}-${randomUUID()}${isSandbox ? "-sandbox" : ""}`;
  const variables = { ...waitForNode(join(REQUESTS, name)), FLOTILLA_TRY_NODE: name };
  Object.assign(process.env, variables);
  Object.assign(original.env, variables);
  if (isSandbox) Object.defineProperty(globalThis, HAS_NODE, { configurable: true });
  // The command notices only the exit of a whole process.
  else if (!isMainThread) process.once("exit", () => rmSync(join(REQUESTS, name), { force: true }));
}

module.exports = { CLIENT_FILE, ensureTestNode, isInTests: Boolean(REQUESTS) };
