// The rules that decide whether a call of the application is sent, held or dropped. `rules.py` has the same ones,
// except that a Python application cannot send server events.
"use strict";

const { Role } = require("../standby/role");

/**
 * @typedef {"emit" | "ask" | "join" | "leave" | "session" | "disconnect" | "server event"} Effect "ask" is an ack, or an emit that wants one
 * @typedef {"other" | "own disconnect" | "stale disconnect" | "second run"} Caller
 * @typedef {"cluster" | "connected" | "away" | "released" | "overdue" | "key moved" | "ended"} Target
 *   "cluster" stands for rooms and other workers. A socket is "away" if it has ended in this worker, but may recover or
 *   be connected elsewhere. Once the worker stops, such a socket is "released", and after the drain timeout "overdue".
 * @typedef {"send" | "hold" | "drop"} Decision
 */

/** @type {(effect: Effect, caller: Caller, target: Target, role: import("../standby/role").RoleName, isLinked: boolean) => Decision} */
function decide(effect, caller, target, role, isLinked) {
  // After a handover, the client of a `disconnect` handler is still connected, so nobody may hear that it has left.
  if (caller === "stale disconnect" && effect !== "ask") return "drop";
  // The second run of a `connection` handler would restore what the backend has removed since the first run.
  if (caller === "second run" && effect !== "ask") return "drop";
  if (target === "connected") return "send";
  if (target === "ended") return "drop";
  // A `disconnect` handler cleans up its own socket, which must not change the socket that the client recovers.
  if (caller === "own disconnect" && effect !== "emit" && effect !== "ask") return "drop";
  // With placement, another worker may have the socket's key, so this worker's memory may be stale. A removal is safe.
  if (target === "key moved" && effect !== "leave" && effect !== "disconnect") return "drop";
  // Shutdown code disconnects the sockets that it remembers, which must not undo their handover.
  if ((target === "released" || target === "overdue") && effect === "disconnect") return "drop";
  // The timers of a stopped worker would duplicate the emits of the next worker.
  if (target === "overdue" && effect === "emit") return "drop";
  if (effect === "server event") return isLinked ? "send" : "hold";
  // The timers of a standby would duplicate the calls of the active worker.
  if (role === Role.STANDBY) return "drop";
  return role === Role.ACTIVE && isLinked ? "send" : "hold";
}

module.exports = { decide };
