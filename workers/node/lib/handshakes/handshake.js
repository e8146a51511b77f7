// Finds what middleware and `connection` handlers write into `socket.handshake`, so that `fetchSockets()` shows it in other workers.
"use strict";

/** @typedef {Record<string, any>} Handshake */

/** Middleware also writes into these fields. */
const NESTED = ["auth", "headers", "query"];

/** @type {(one: Handshake, other: Handshake) => boolean} */
const haveSameEntries = (one, other) =>
  Object.keys(one).length === Object.keys(other).length && Object.keys(one).every((key) => one[key] === other[key]);

/**
 * @param {Handshake} handshake
 * @returns {() => Handshake | undefined} gives all fields that have changed since, as far as they are JSON, or nothing if
 *   they are the same as at its last call
 */
function watchHandshake(handshake) {
  const before = { ...handshake };
  for (const key of NESTED) before[key] = { ...handshake[key] };
  /** @type {string | undefined} */
  let reported;
  return () => {
    /** @type {Handshake | undefined} */
    let changes;
    for (const [key, value] of Object.entries(handshake)) {
      const isSame = NESTED.includes(key) ? haveSameEntries(before[key], value ?? {}) : before[key] === value;
      // Session middleware adds its store, which can hold the sessions of all users.
      if (isSame || key === "sessionStore") continue;
      try {
        changes = { ...changes, [key]: JSON.parse(JSON.stringify(value)) };
      } catch {
        // A value that is no JSON stays in this worker.
      }
    }
    if (!changes && !reported) return undefined;
    const text = JSON.stringify(changes ?? {});
    if (text === reported) return undefined;
    reported = text;
    return changes ?? {};
  };
}

module.exports = { watchHandshake };
