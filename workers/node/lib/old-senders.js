// Reports the servers and emitters that still send through Redis, so that none is forgotten when Redis goes.
"use strict";

const { keepsAdapter, variable } = require("./options");
const { roomNames } = require("./rooms");
const { performance } = require("./timers");
const { warnOnce } = require("./warnings");

const EMITTER_FILE =
  /[\\/]node_modules[\\/](@socket\.io[\\/](?:redis|redis-streams|mongo|postgres)-emitter|socket\.io-emitter)[\\/]/;
const REPORT_INTERVAL_MS = 60_000;
const MAX_QUOTED_LENGTH = 200;

let reportedAt = -Infinity;
/** @type {Set<string | undefined>} the packages whose calls `register` sends to the cluster */
const replacedEmitters = new Set();

/** Whether the clients are on a cluster whose workers no longer read Redis. */
const hasLeftRedis = () => !keepsAdapter() && Boolean(variable("FLOTILLA_URL") || variable("FLOTILLA_PUSH_URL"));

/** @param {string} file of the package */
const noteReplacedEmitter = (file) => void replacedEmitters.add(EMITTER_FILE.exec(file)?.[1]);

/** @param {string} file of a module that the process has loaded */
function warnOfOldEmitter(file) {
  const name = EMITTER_FILE.exec(file)?.[1];
  if (!name || replacedEmitters.has(name) || !hasLeftRedis()) return;
  warnOnce(
    name,
    `This process loads ${name}, whose emits reach no client of the cluster. Use @flotilla/socket.io/emitter in its place. ` +
      "Until then, set FLOTILLA_ADAPTER=keep here and in all workers",
  );
}

/**
 * @param {string} namespace
 * @param {Set<unknown>} rooms
 * @param {import("./engine").Packet} [packet] if the call is an emit
 */
function noteOldCall(namespace, rooms, packet) {
  if (performance.now() - reportedAt < REPORT_INTERVAL_MS) return;
  reportedAt = performance.now();
  const call = packet ? `the event ${quoted(packet.data?.[0])}` : "a query or a change";
  const target = rooms.size > 0 ? `the rooms ${quoted(roomNames(rooms))}` : "all sockets";
  process.stderr.write(
    `Flotilla: an old server or emitter still sends, so FLOTILLA_ADAPTER=keep is still needed: ${call} for ${target} of ${quoted(namespace)}\n`,
  );
}

/**
 * Clients can choose names, which must neither flood the log nor steer a terminal.
 * @param {unknown} value
 */
function quoted(value) {
  const text = String(JSON.stringify(value)).replace(/\p{C}/gu, "?");
  return text.length > MAX_QUOTED_LENGTH ? `${text.slice(0, MAX_QUOTED_LENGTH)}…` : text;
}

module.exports = { hasLeftRedis, noteOldCall, noteReplacedEmitter, warnOfOldEmitter };
