// Adds `members()` to Socket.IO's broadcast operators: the users in rooms with presence.
"use strict";

const { isListeningLocally } = require("../emitter/local-servers");
const { localMembers } = require("./local-members");
const official = require("../official");
const { ATTEMPT_MS, failure } = require("./questions");
const { roomNames } = require("./rooms");
const { delay, performance } = require("../timers");

/** @import { RoomMember } from "../../index" */
/** @import { Worker } from "../worker" */

const RETRY_PAUSE_MS = 50;

/** A flag for `to([])`, which Socket.IO cannot tell from no room. As a symbol, it reaches no other adapter's messages. */
const HAS_EMPTY_LIST = Symbol("has an empty list of rooms");

/**
 * @param {Worker} worker
 * @param {string} target a frame `members` up to the end of its rooms
 * @param {number} timeoutMs
 * @returns {Promise<RoomMember[] | undefined>} nothing if no answer has come
 */
function askOnce({ link, questions }, target, timeoutMs) {
  return new Promise((resolve, reject) => {
    if (!link) return resolve(undefined);
    const ask = questions.ask(
      {
        answer: ([members]) => resolve(members),
        end: (_isComplete, code, reason) => (code ? reject(failure(`members: ${reason}`, code)) : resolve(undefined)),
      },
      timeoutMs,
    );
    if (!link.write(`${target},${ask}]`))
      questions.end(ask, false, "BadTarget", "the names of the rooms exceed gateway.max_message_bytes");
  });
}

/**
 * Asks again if a link ends, so that the restart of a node fails no call.
 * @param {Worker} worker
 * @param {string} namespace
 * @param {Iterable<unknown>} rooms
 */
async function readMembers(worker, namespace, rooms, timeoutMs = ATTEMPT_MS) {
  const target = JSON.stringify(["members", namespace, roomNames(rooms)]).slice(0, -1);
  const deadline = performance.now() + timeoutMs;
  worker.memberReads += 1;
  try {
    do {
      if (worker.isStopped && !worker.link) throw failure("members: the server has stopped", "Unreachable");
      const members = await askOnce(worker, target, Math.max(deadline - performance.now(), 1));
      if (members) return members;
      await delay(RETRY_PAUSE_MS);
    } while (performance.now() < deadline);
  } finally {
    worker.memberReads -= 1;
  }
  const cause = worker.isStarted
    ? `no node has answered in ${timeoutMs} ms`
    : "the server has not started. Call listen() or io.start()";
  throw failure(`members: ${cause}`, "Unreachable");
}

// Socket.IO exports only the type of its operator.
const operator = Object.getPrototypeOf(official.Namespace.prototype.except.call({}, []));
const { to } = operator;

Object.assign(
  operator,
  /** @type {ThisType<any>} */ ({
    /** @param {unknown} rooms */
    to(rooms) {
      const next = to.call(this, rooms);
      if (next.rooms.size === 0) next.flags = { ...next.flags, [HAS_EMPTY_LIST]: true };
      return next;
    },

    async members() {
      const { adapter, rooms, exceptRooms, flags } = this;
      if (exceptRooms.size > 0 || flags.session || flags.local || (rooms.size === 0 && !flags[HAS_EMPTY_LIST])) {
        const fix = 'Write io.in("doc:7").members(), without socket.to(), except(), session() or local';
        throw failure(`members takes only rooms. ${fix}`, "BadTarget");
      }
      if (!adapter.nsp || adapter.nsp.children)
        throw failure("members needs the name of one namespace, and not a pattern or a function", "BadTarget");
      if (rooms.size === 0) return [];
      if (adapter.readMembers) return adapter.readMembers(rooms, flags.timeout);
      if (isListeningLocally(adapter.nsp.server)) return localMembers([adapter.nsp], roomNames(rooms));
      throw failure("members needs a cluster, or a server that listens without one. Set FLOTILLA_URL", "NoCluster");
    },
  }),
);

module.exports = { readMembers };
