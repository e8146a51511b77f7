// Adds checks to drawn programs: middleware, or Python's `connect`, that emits and is slow. Official servers with Redis
// have no recovery, so only a release can say what is right for these.

import * as fc from "fast-check";
import { PLACES } from "../setups.mjs";
import { NODE_CALLS } from "./node-calls.mjs";
import { programs } from "./programs.mjs";
import { PYTHON_CALLS } from "./python-calls.mjs";
import { EVENT, pick, weighted } from "./values.mjs";

/** Long enough for a worker or a node to take the check for a slow one. */
const SLOW_MS = 400;

const OWN_ID = { $socket: "own" };
const GREETING = [{ $event: " of the check" }, 1];
const QUESTION = [{ $event: " to anybody" }, 1];
const HAS_RESULT = { awaits: true, hasResult: true };

const fetchOf = (method, chain) => ({ on: "io", chain, method, args: [], ...HAS_RESULT });

const LANGUAGES = {
  node: {
    greeting: { on: "socket", method: "emit", args: GREETING },
    question: { on: "socket", method: "emitWithAck", args: QUESTION, ...HAS_RESULT },
    broadcast: { on: "io", method: "emit", args: [EVENT, 1] },
    fetches: [
      fetchOf("fetchSockets", []),
      fetchOf("fetchSockets", [["in", OWN_ID]]),
      fetchOf("fetchSockets", [["except", "a"]]),
      fetchOf("fetchSockets", [["local"]]),
    ],
    bans: ["always", "unless recovered"],
    replayed: NODE_CALLS.replayed,
  },
  python: {
    greeting: { on: "sio", method: "emit", args: GREETING, options: { to: OWN_ID } },
    question: { on: "sio", method: "call", args: QUESTION, options: { to: OWN_ID }, ...HAS_RESULT },
    broadcast: { on: "sio", method: "emit", args: [EVENT, 1] },
    // python-socketio cannot list the sockets of other processes.
    fetches: [],
    bans: ["always"],
    replayed: PYTHON_CALLS.replayed,
  },
};

/**
 * Each seed draws the programs of `programs`, with checks at some connects, and with further recoveries.
 * @param {import("../setups.mjs").Setup} setup
 */
export function programsWithChecks(setup) {
  const { greeting, question, broadcast, fetches, bans, replayed } = LANGUAGES[setup.language];
  const place = fc.constantFrom(...PLACES);
  const greetings = fc.constantFrom([], [greeting], [greeting, greeting]);
  const checkWith = (calls, ban) =>
    fc.record({
      calls,
      ban,
      ms: fc.constantFrom(0, SLOW_MS),
      // Any process makes these calls while the check waits.
      meanwhile: fc.record({ place, calls: fc.array(fc.constantFrom(...fetches, broadcast), { maxLength: 3 }) }),
    });
  const none = fc.constant(undefined);
  // A new client answers no question before it is connected.
  const atConnect = weighted([4, none], [1, checkWith(greetings, none)]);
  const atRecovery = checkWith(
    weighted([5, greetings], [1, fc.constant([question])]),
    weighted([3, none], [1, fc.constantFrom(...bans)]),
  );
  const recovery = fc.record({
    kind: fc.constant("recovery"),
    socket: pick,
    via: place,
    place,
    calls: weighted([2, fc.constant([broadcast])], [1, replayed]),
    check: atRecovery,
  });
  const insertions = fc.array(fc.tuple(fc.nat(12), recovery), { maxLength: setup.recovery === "off" ? 0 : 8 });
  // The last steps are left out, because a release may drop other volatile emits than this version.
  const plain = programs(setup, fc.constant([]));
  return fc.tuple(plain, fc.array(atConnect, { maxLength: 6 }), insertions).map(([program, checks, all]) => ({
    ...program,
    first: program.first.map((step, at) => ({ ...step, check: checks[at] })),
    steps: all.reduce((steps, [at, step]) => steps.toSpliced(at, 0, step), program.steps),
  }));
}
