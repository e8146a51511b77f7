// Reports or refuses the servers and emitters that still send through Redis, so that none is forgotten when Redis goes.
"use strict";

const { keepsAdapter, variable } = require("../options");
const { roomNames } = require("../calls/rooms");
const { performance } = require("../timers");
const { printNotice, warnOnce } = require("../warnings");

const EMITTER_FILE =
  /[\\/]node_modules[\\/](@socket\.io[\\/](?:redis|redis-streams|mongo|postgres)-emitter|socket\.io-emitter)[\\/]/;
const EMITTER_MAIN_FILE = /-emitter[\\/](dist[\\/](cjs[\\/])?)?index\.c?js$/;
const EMITTER_FIX =
  "Use @flotilla/socket.io/emitter in its place. If all workers still set the adapter, you can also run a job without FLOTILLA_URL and FLOTILLA_PUSH_URL";
const READ_ADAPTER =
  "the cluster replaces your adapter, so this worker only receives other services' calls from it, and publishes nothing. " +
  "If other servers on that adapter still have clients, set FLOTILLA_ADAPTER=keep";
const REPORT_INTERVAL_MS = 60_000;
const MAX_QUOTED_LENGTH = 200;

let reportedAt = -Infinity;
/** Whether this process has set an adapter, so that the application's workers receive the emits of its emitter. */
let readsAdapter = false;
/** @type {Set<string | undefined>} the packages that `register` has replaced or guarded */
const replacedEmitters = new Set();

/** Whether the clients are on a cluster whose workers may no longer read Redis. */
const hasLeftRedis = () => !keepsAdapter() && Boolean(variable("FLOTILLA_URL") || variable("FLOTILLA_PUSH_URL"));

function noteReadAdapter() {
  if (!readsAdapter) printNotice(READ_ADAPTER);
  readsAdapter = true;
}

/** @param {string} file of the package */
const noteReplacedEmitter = (file) => void replacedEmitters.add(EMITTER_FILE.exec(file)?.[1]);

/** @param {string} file of a module that the process has loaded */
function warnOfOldEmitter(file) {
  const name = EMITTER_FILE.exec(file)?.[1];
  if (!name || replacedEmitters.has(name) || readsAdapter || !hasLeftRedis()) return;
  warnOnce(
    name,
    `This process loads ${name}, whose emits reach no client unless the workers use its adapter. ${EMITTER_FIX}`,
  );
}

/**
 * Makes the creation of an emitter throw. Each one decides anew, because an application may read its `.env` file late.
 * @param {string} file of a module that has just been loaded
 * @param {{ exports: any }} module
 */
function guardOldEmitter(file, module) {
  const name = EMITTER_FILE.exec(file)?.[1];
  if (!name || !EMITTER_MAIN_FILE.test(file)) return;
  const check = () => {
    if (hasLeftRedis() && !readsAdapter)
      throw new Error(`The emits of ${name} reach no client unless the workers use its adapter. ${EMITTER_FIX}`);
  };
  // `socket.io-emitter` exports a function.
  const [owner, key] = typeof module.exports === "function" ? [module, "exports"] : [module.exports, "Emitter"];
  if (typeof owner[key] !== "function") return warnOfOldEmitter(file);
  const guarded = new Proxy(owner[key], {
    apply(...call) {
      check();
      return Reflect.apply(...call);
    },
    construct(...call) {
      check();
      return Reflect.construct(...call);
    },
  });
  if (Reflect.set(owner, key, guarded)) replacedEmitters.add(name);
  else warnOfOldEmitter(file);
}

/**
 * @param {string} namespace
 * @param {Set<unknown>} rooms
 * @param {import("../sockets/engine").Packet} [packet] if the call is an emit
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

module.exports = { guardOldEmitter, hasLeftRedis, noteOldCall, noteReadAdapter, noteReplacedEmitter, warnOfOldEmitter };
