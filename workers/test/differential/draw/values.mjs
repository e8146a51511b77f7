// The rooms and arguments of drawn calls. There are few rooms, so that calls meet.

import * as fc from "fast-check";

/** Draws one of `[weight, arbitrary]`. A failure shrinks towards the first. */
export const weighted = (...choices) =>
  fc.oneof({ withCrossShrink: true }, ...choices.map(([weight, arbitrary]) => ({ weight, arbitrary })));

/** True in one of `times` draws. */
export const rarely = (times) => weighted([times - 1, fc.constant(false)], [1, fc.constant(true)]);

/** Selects one of the things that exist when the step runs, so that no step depends on another. */
export const pick = fc.nat(11);

/** The id of a socket of the namespace, which may have ended. */
export const socketId = fc.record({ $socket: pick });

/** The id of the socket whose handler makes the call. */
export const ownId = fc.constant({ $socket: "own" });

/** The string "7" is missing here: see "roomsAreStrings" in allowed.mjs. */
export const room = weighted(
  [6, fc.constantFrom("a", "b")],
  [3, fc.constant(7)],
  [4, socketId],
  [1, fc.constantFrom("", 0, 1.5, "ü 🚢#", "__proto__", "flotilla:room:a", "/")],
);

export const rooms = weighted([8, room], [3, fc.array(room, { minLength: 1, maxLength: 3 })], [1, fc.constant([])]);

export const json = fc.constantFrom(1, "text", null, false, "", -1.5, "ü 🚢", [], [1, [2]], {}, { a: { b: [null] } });

const binary = fc.constantFrom(
  { $bytes: "00ff" },
  { $bytes: "" },
  { file: { $bytes: "01" }, more: [{ $bytes: "02" }] },
);

export const value = weighted([3, json], [1, binary]);

export const values = fc.array(value, { maxLength: 2 });

export const dataKey = fc.constantFrom("x", "y");

/** The planner gives each emit a name of its own. */
export const EVENT = { $event: "" };

/** No client answers this event. */
export const IGNORED_EVENT = fc.constant({ $event: " to be ignored" });

/** The id of a connected socket of the namespace. */
export const connectedId = fc.record({ $connected: pick });

export const several = (calls) => fc.array(calls, { minLength: 1, maxLength: 5 });

/** The handlers of a disconnect can run in another process, so a disconnect ends a script. */
export const script = (calls, ending) =>
  fc
    .tuple(fc.array(calls, { maxLength: 4 }), weighted([6, fc.constant([])], [1, fc.tuple(ending)]))
    .map((parts) => parts.flat())
    .filter(({ length }) => length > 0);
