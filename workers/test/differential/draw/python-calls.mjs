// Draws calls of python-socketio. `{ on: "sio", method: "emit", args, options }` is `await sio.emit(*args, **options)`,
// in the step's namespace.

import * as fc from "fast-check";
import {
  EVENT,
  IGNORED_EVENT,
  connectedId,
  dataKey,
  json,
  ownId,
  rarely,
  room,
  rooms,
  script,
  several,
  socketId,
  value,
  values,
  weighted,
} from "./values.mjs";

const NOTHING = fc.constant([]);
const NO_OPTIONS = fc.constant({});

const call = (on, method, args, options = NO_OPTIONS, more = {}) =>
  fc.record({ args, options }).map((drawn) => ({ on, method, ...drawn, ...more }));
const merged = (...parts) => fc.tuple(...parts).map((drawn) => Object.assign({}, ...drawn));
const option = (name, argument) => argument.map((drawn) => ({ [name]: drawn }));
const tuple = (items) => items.map(($tuple) => ({ $tuple }));

/** Redis turns `(None,)` into no argument. */
const data = weighted([3, value], [1, tuple(values.filter((items) => items.length !== 1 || items[0] !== null))]);
const event = fc.tuple(fc.constant(EVENT), data);
/**
 * All clients give the same answer to this event, because the first answer of a room counts, and a sid is a room.
 * The answer repeats the data, and Redis cannot carry an answer with bytes.
 */
const question = fc.tuple(fc.constant({ $event: " to anybody" }), json);

const anyId = weighted([1, socketId], [1, ownId]);
const to = weighted(
  [2, NO_OPTIONS],
  [6, option("to", rooms)],
  [2, option("to", anyId)],
  [1, option("room", room)],
  [1, option("to", tuple(fc.array(room, { minLength: 1, maxLength: 2 })))],
);
const skip = weighted(
  [4, NO_OPTIONS],
  [2, option("skip_sid", anyId)],
  [1, option("skip_sid", fc.array(anyId, { maxLength: 2 }))],
);
const local = weighted([4, NO_OPTIONS], [1, fc.constant({ ignore_queue: true })]);
const direct = weighted([3, NO_OPTIONS], [1, fc.constant({ direct: true })]);

const emit = call("sio", "emit", event, merged(to, skip, local, direct));
const emitterEmit = call("emitter", "emit", event, merged(to, skip));

const roomChange = (id) =>
  weighted([3, call("sio", "enter_room", fc.tuple(id, room))], [2, call("sio", "leave_room", fc.tuple(id, room))]);
const ownRoomChange = roomChange(ownId);
const change = weighted([4, roomChange(socketId)], [1, call("sio", "close_room", fc.tuple(room))]);

const dataChange = weighted(
  [3, call("sio", "set_data", fc.tuple(dataKey, json))],
  [1, call("sio", "save_session", fc.tuple(ownId, fc.dictionary(dataKey, json, { maxKeys: 1 })))],
);

const HAS_RESULT = { hasResult: true };
const query = weighted(
  [3, call("sio", "call", question, fc.record({ to: connectedId }), HAS_RESULT)],
  [2, call("sio", "emit", question, fc.record({ to: connectedId, callback: fc.constant(true) }))],
  [1, call("sio", "emit", question, fc.record({ to: fc.constantFrom("a", "b", 7), callback: fc.constant(true) }))],
  [
    1,
    call(
      "sio",
      "call",
      fc.tuple(IGNORED_EVENT),
      fc.record({ to: connectedId, timeout: fc.constant(0.001) }),
      HAS_RESULT,
    ),
  ],
  [1, call("sio", "own_rooms", NOTHING, NO_OPTIONS, HAS_RESULT)],
);

const ofProcess = weighted([4, emit], [3, change], [1, query]);
const disconnect = call("sio", "disconnect", fc.tuple(anyId));
const byEmitter = (calls) => calls.map((drawn) => ({ ...drawn, on: "emitter" }));
const ofEmitter = weighted([1, emitterEmit], [1, byEmitter(change)]);
const replicated = weighted([3, call("sio", "emit", event, merged(to, skip))], [2, change]);

/** A disconnect may or may not come before the answer to a callback. */
const withoutRace = (scripts) =>
  scripts.filter((calls) => calls.at(-1).method !== "disconnect" || !calls.some(({ options }) => options.callback));

export const PYTHON_CALLS = {
  ownRoomChange,
  roomChange: change,
  emitterEmit,
  ofProcess: withoutRace(script(ofProcess, disconnect)),
  ofSocket: withoutRace(script(weighted([6, ofProcess], [3, ownRoomChange], [2, dataChange]), disconnect)),
  ofEmitter: script(ofEmitter, byEmitter(disconnect)),
  overlapping: weighted([3, ownRoomChange], [3, emit], [1, dataChange]),
  /** A worker has no sockets after its handover, so none of these calls is local. */
  afterHandover: script(weighted([3, call("sio", "emit", event, merged(to, skip, direct))], [2, change]), disconnect),
  /** The calls that include an offline client. */
  replayed: weighted([3, several(replicated)], [1, several(ofEmitter)]),
  emit: weighted([2, emit], [1, emitterEmit]),
  /** `send` does not name its script. */
  alone: weighted([3, query], [1, call("sio", "send", fc.tuple(data), merged(to, skip))]),
  scripts: fc.record({
    /** Python has no middleware. These calls begin the `connect` handler, and also run before a refusal. */
    middleware: fc.array(weighted([2, ownRoomChange], [1, dataChange]), { maxLength: 2 }),
    isRefused: rarely(15),
    onConnect: fc.array(weighted([4, emit], [3, ownRoomChange], [1, dataChange], [1, change]), { maxLength: 3 }),
    onDisconnect: fc.array(weighted([3, emit], [1, call("sio", "leave_room", fc.tuple(ownId, room))]), {
      maxLength: 2,
    }),
  }),
};
