// Draws calls of Socket.IO for Node.js. `{ on: "io", chain: [["to", "a"], ["local"]], method: "emit", args }` is
// `io.to("a").local.emit(...args)`, where `io` is the step's namespace.

import * as fc from "fast-check";
import {
  EVENT,
  IGNORED_EVENT,
  dataKey,
  json,
  ownId,
  rarely,
  room,
  rooms,
  script,
  several,
  socketId,
  values,
  weighted,
} from "./values.mjs";

const link = (name, argument) => argument.map((drawn) => [name, drawn]);
const flag = (name) => fc.constant([name]);
const one = (argument) => fc.tuple(argument);
const NOTHING = fc.constant([]);

const narrowing = weighted([5, link("to", rooms)], [1, link("in", rooms)], [4, link("except", rooms)]);
const target = fc.array(narrowing, { maxLength: 2 });
const withFlag = (chain, flags) => fc.tuple(chain, flags).map(([links, last]) => [...links, last]);
const anyTarget = weighted([3, target], [1, withFlag(target, flag("local"))]);
const broadcast = anyTarget.map((links) => [["broadcast"], ...links]);
const event = values.map((args) => [EVENT, ...args]);

const call = (on, chain, method, args, more = {}) =>
  fc.record({ chain, args }).map((drawn) => ({ on, method, ...drawn, ...more }));
const read = (on, chain, method, args = NOTHING) => call(on, chain, method, args, { awaits: true, hasResult: true });
const maybeAwaited = (calls) => fc.tuple(calls, fc.boolean()).map(([drawn, awaits]) => ({ ...drawn, awaits }));

const emit = weighted(
  [12, call("io", anyTarget, "emit", event)],
  [4, call("io", withFlag(anyTarget, flag("direct")), "emit", event)],
  [1, call("io", withFlag(target, fc.constant(["compress", false])), "emit", event)],
);

const socketEmit = weighted(
  [2, call("socket", NOTHING, "emit", event)],
  [4, call("socket", broadcast, "emit", event)],
  [1, call("socket", one(flag("direct")), "emit", event)],
  [1, call("socket", withFlag(broadcast, flag("direct")), "emit", event)],
);

const ownRoomChange = maybeAwaited(
  weighted([3, call("socket", NOTHING, "join", one(rooms))], [2, call("socket", NOTHING, "leave", one(room))]),
);

const dataChange = weighted(
  [4, call("socket", NOTHING, "setData", fc.tuple(dataKey, json))],
  [1, call("socket", NOTHING, "deleteData", one(dataKey))],
  [1, call("socket", NOTHING, "replaceData", one(fc.dictionary(dataKey, json, { maxKeys: 1 })))],
);

const query = weighted(
  [6, read("io", anyTarget, "fetchSockets")],
  [4, read("io", anyTarget, "emitWithAck", event)],
  [1, read("io", withFlag(target, flag("direct")), "emitWithAck", event)],
  [1, read("io", NOTHING, "allRooms")],
  [1, read("io", NOTHING, "ownRooms")],
);

const socketQuery = weighted(
  [2, read("socket", NOTHING, "emitWithAck", event)],
  [1, read("socket", NOTHING, "emitWithCallback", event)],
  [1, read("socket", NOTHING, "emitUntilTimeout", one(IGNORED_EVENT))],
  [1, read("io", fc.tuple(link("to", ownId), flag("local")), "emitUntilTimeout", one(IGNORED_EVENT))],
  [1, read("socket", broadcast, "emitWithAck", event)],
  [1, read("socket", broadcast, "fetchSockets")],
);

/** A target of few sockets, so that some stay. */
const few = weighted([3, one(link("in", socketId))], [1, target]);

const roomChange = (on, chain) =>
  weighted([1, call(on, chain, "socketsJoin", one(rooms))], [1, call(on, chain, "socketsLeave", one(rooms))]);

const disconnect = (on, chain) => call(on, chain, "disconnectSockets", one(fc.boolean()));

const onFetched = (args) => call("io", few, "forEachFetched", args, { awaits: true });
const changeOfFetched = onFetched(
  weighted([1, event.map((args) => ["emit", ...args])], [1, link("join", rooms)], [1, link("leave", room)]),
);

const betweenServers = weighted(
  [1, call("io", NOTHING, "serverSideEmit", fc.tuple(fc.constant("note"), json))],
  [1, read("io", NOTHING, "serverSideEmitWithAck", fc.tuple(fc.constant("question"), json))],
);

const ofProcess = weighted(
  [8, emit],
  [6, maybeAwaited(roomChange("io", anyTarget))],
  [5, query],
  [1, changeOfFetched],
  [1, betweenServers],
);
const ofSocket = weighted(
  [8, ofProcess],
  [4, ownRoomChange],
  [3, socketEmit],
  [2, dataChange],
  [1, socketQuery],
  [1, roomChange("socket", broadcast)],
);
const disconnectOfProcess = weighted(
  [3, disconnect("io", few)],
  [1, disconnect("io", withFlag(few, flag("local")))],
  [1, onFetched(link("disconnect", fc.boolean()))],
);
const disconnectOfSocket = weighted(
  [2, disconnectOfProcess],
  [2, call("socket", NOTHING, "disconnect", one(fc.boolean()))],
  [1, disconnect("socket", broadcast)],
);

const emitterEmit = call("emitter", target, "emit", event);
const ofEmitter = maybeAwaited(weighted([1, emitterEmit], [1, roomChange("emitter", target)]));
const replicated = weighted([3, call("io", target, "emit", event)], [2, maybeAwaited(roomChange("io", target))]);
const farewell = fc.array(weighted([2, emit], [2, socketEmit]), { maxLength: 2 });

/** See "volatileEmits" in allowed.mjs. */
const droppable = values.map((args) => [{ $event: " or nothing" }, ...args]);
const volatileEmit = call("io", withFlag(anyTarget, flag("volatile")), "emit", droppable);
const volatileOfSocket = call(
  "socket",
  withFlag(weighted([1, NOTHING], [1, broadcast]), flag("volatile")),
  "emit",
  droppable,
);
const mixed = (...calls) => fc.array(weighted(...calls.map((drawn) => [1, drawn])), { minLength: 2, maxLength: 6 });

export const NODE_CALLS = {
  ownRoomChange,
  roomChange: roomChange("io", target),
  emitterEmit,
  ofProcess: script(ofProcess, disconnectOfProcess),
  ofSocket: script(ofSocket, disconnectOfSocket),
  ofEmitter: script(ofEmitter, disconnect("emitter", few)),
  ofJob: script(
    weighted([2, call("job", target, "emit", event)], [1, roomChange("job", target)]),
    disconnect("job", few),
  ),
  amongVolatile: mixed(emit, volatileEmit),
  amongVolatileOfSocket: mixed(emit, volatileEmit, socketEmit, volatileOfSocket, ownRoomChange),
  overlapping: weighted(
    [3, ownRoomChange],
    [2, emit],
    [2, socketEmit],
    [1, dataChange],
    [1, maybeAwaited(roomChange("io", anyTarget))],
  ),
  /** A worker has no sockets after its handover, so none of these calls is local. */
  afterHandover: script(
    weighted(
      [5, replicated],
      [1, call("io", withFlag(target, flag("direct")), "emit", event)],
      [2, read("io", target, "fetchSockets")],
    ),
    disconnect("io", few),
  ),
  /** The calls that include an offline client. */
  replayed: weighted([3, several(replicated)], [1, several(ofEmitter)]),
  emit: weighted([2, emit], [1, emitterEmit]),
  /** Socket.IO drops a volatile packet that closely follows another packet. `send` does not name its script. */
  alone: weighted(
    [2, call("io", withFlag(anyTarget, flag("volatile")), "emit", event)],
    [1, call("emitter", withFlag(target, flag("volatile")), "emit", event)],
    [2, call("parent", target, "emit", event)],
    [1, call("io", NOTHING, "send", values)],
  ),
  scripts: fc.record({
    middleware: fc.array(weighted([2, ownRoomChange], [1, dataChange]), { maxLength: 2 }),
    isRefused: rarely(15),
    watchesEvents: rarely(3),
    onConnect: fc.array(ofSocket, { maxLength: 3 }),
    onDisconnecting: farewell,
    onDisconnect: farewell,
  }),
};
