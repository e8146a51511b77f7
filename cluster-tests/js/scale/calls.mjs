// The calls that the benchmark measures. Each function makes one call, and resolves when it has taken effect.

import assert from "node:assert/strict";
import { once } from "node:events";

/** @import { Site } from "./site.mjs" */
/** @typedef {Record<string, false | (() => Promise<unknown>)>} Calls `false` if the set-up lacks the feature. */

const [ROOM, USER, UNINDEXED] = ["room:0", { user: "u7" }, { team: 0 }];
const [EVERYONE, MIDDLE_ID] = [{ everyone: true }, "g".repeat(20)];

/** Handlers report a failure as `{error}` in Rust, and as a string in Python. */
async function ask(client, ...event) {
  const answer = await client.emitWithAck(...event);
  assert.ok(!answer?.error && typeof answer !== "string", JSON.stringify(answer));
  return answer;
}

const expectTen = (list) => assert.equal(list.length, 10);

/** @param {Site} site @returns {Calls} */
function pushCalls({ push, freshRoom, features }) {
  const fresh = () => ({ rooms: [freshRoom()] });
  const page = async (body) => expectTen((await push("sockets", { limit: 10, ...body })).sockets);
  return {
    "emit to a room": () => push("emit", { to: { rooms: [ROOM] }, event: "e" }),
    "emit by an indexed filter": () => push("emit", { to: { session: USER }, event: "e" }),
    "emit to everybody, with count": () => push("emit", { to: EVERYONE, event: "e", count: true }),
    "ask a room": async () => expectTen((await push("ask", { to: { rooms: ["live"] }, event: "question" })).answers),
    "join for a room": () => push("join", { to: fresh(), rooms: ["joined"] }),
    "join for a small namespace": () => push("join", { to: { namespace: "/kept", ...EVERYONE }, rooms: ["joined"] }),
    "leave of a room, for everybody": () => push("leave", { to: EVERYONE, ...fresh() }),
    "set_session for a room": () => push("set_session", { to: fresh(), set: { seen: true } }),
    "disconnect a room": () => push("disconnect", { to: fresh() }),
    "reconnect a room": () => push("reconnect", { to: fresh() }),
    "batch of a join and an emit": () => push("batch", { calls: [{ join: { to: { session: USER }, rooms: ["b"] } }, { emit: { to: { rooms: ["b"] }, event: "e" } }] }),
    "sockets of a room": () => page({ to: { rooms: [ROOM] } }),
    "sockets, first page without count": () => page({ to: EVERYONE, count: false }),
    "sockets, later page": () => page({ to: EVERYONE, after: MIDDLE_ID }),
    "rooms, a page": async () => expectTen((await push("rooms", { prefix: "user:", limit: 10 })).rooms),
    "members of a room": features.includes("presence") && (async () => expectTen((await push("members", { to: { rooms: [ROOM] } })).members)),
    token: () => push("token", { sub: "u7" }),
    "revoke, with its wait for the next second": () => push("revoke", { sub: "offline" }),
  };
}

/** @param {Site} site @returns {Calls} */
function nodeCalls({ io, freshRoom, features }) {
  // These calls return nothing to wait for, but a fetch follows them.
  const completed = (act) => () => {
    act();
    return io.in("nobody").fetchSockets();
  };
  return {
    "emit to a room": completed(() => io.to(ROOM).emit("e")),
    "emit by an indexed filter": completed(() => io.of("/").session(USER).emit("e")),
    "emitWithAck to a room": async () => expectTen(await io.to("live").timeout(60_000).emitWithAck("question")),
    "socketsJoin for a room": completed(() => io.in(freshRoom()).socketsJoin("joined")),
    "socketsLeave of a room, for everybody": completed(() => io.socketsLeave(freshRoom())),
    "disconnectSockets for a room": completed(() => io.in(freshRoom()).disconnectSockets()),
    "fetchSockets of a room": async () => expectTen(await io.in("live").fetchSockets()),
    "fetchSockets of a small namespace": () => io.of("/kept").fetchSockets(),
    "members of a room": features.includes("presence") && (async () => expectTen(await io.in(ROOM).members())),
    serverSideEmit: completed(() => io.serverSideEmit("e")),
  };
}

/** @param {Site} site @returns {Calls} */
function pythonCalls({ python, freshRoom, features }) {
  const call = (method, args, options = {}) => ask(python, "call", method, args, options);
  return {
    "emit to a room": () => call("emit", ["e"], { to: ROOM }),
    "set_session of a socket": () => ask(python, "log in", { at: performance.now() }),
    "sockets_join for a room": () => call("sockets_join", ["joined"], { to: freshRoom() }),
    "sockets_leave of a room, for everybody": () => call("sockets_leave", [freshRoom()]),
    "disconnect_sockets for a room": () => call("disconnect_sockets", [], { to: freshRoom() }),
    "fetch_sockets of a room": async () => expectTen(await call("fetch_sockets", [], { to: "live" })),
    "members of a room": features.includes("presence") && (async () => expectTen(await call("members", [ROOM]))),
  };
}

/** The calls of workers cover the other methods of `Operator`, which carries them out. @param {Site} site @returns {Calls} */
function rustCalls({ rust, connect, nodes }) {
  return {
    "connect with a token, and disconnect": async () => (await connect(nodes[2], "visitor")).close(),
    "join and leave": () => Promise.all([ask(rust, "join", "joined"), ask(rust, "leave", "joined")]),
    "emit to a room": () => ask(rust, "room", ROOM, 1),
    "emit by an indexed filter": () => ask(rust, "tell", USER, 1),
    "session update": () => ask(rust, "increment", "visits"),
    "fetch_sockets of a room": async () => expectTen(await ask(rust, "who", ROOM)),
  };
}

/** @param {Site} site @returns {Calls} */
function adminCalls(site) {
  return {
    ...Object.fromEntries(["/metrics", "/status", "/readyz", "/healthz"].map((path) => [path, () => site.admin(path)])),
    "explain everybody, for a user": () => site.admin("/explain", { to: JSON.stringify(EVERYONE), subject: USER }),
    "explain an empty room": () => site.admin("/explain", { to: JSON.stringify({ rooms: ["room-1"] }) }),
    "watch a user": () => site.admin("/watch", { id: 1, filter: { subject: USER, payloads: false }, cursors: [] }),
    async "open the UI"() {
      const client = site.openAdminUi();
      await once(client, "all_sockets");
      client.close();
    },
  };
}

/** The calls whose results do not grow with the cluster. @param {Site} site @returns {Calls} */
export function narrowCalls(site) {
  const callers = { push: pushCalls, "Node.js": nodeCalls, Python: pythonCalls, Rust: rustCalls, admin: adminCalls };
  return Object.fromEntries(Object.entries(callers).flatMap(([caller, of]) => Object.entries(of(site)).map(([name, run]) => [`${caller}: ${name}`, run])));
}

/** The calls that visit every socket, as docs/reference/limits.md says. Each runs once, in this order. @param {Site} site @returns {Calls} */
export function wideCalls(site) {
  const { push, size } = site;
  return {
    "sockets, first page with count": async () => assert.ok((await push("sockets", { to: EVERYONE })).users >= size),
    "explain a filter without an index": () => site.admin("/explain", { to: JSON.stringify({ ...EVERYONE, session: UNINDEXED }) }),
    "join by a filter without an index": () => push("join", { to: { ...EVERYONE, session: UNINDEXED }, rooms: ["team"] }),
    ...changesForAll(site),
  };
}

/** Each runs once, in this order. @param {Site} site @param {object} [to] @returns {Calls} */
export function changesForAll({ push }, to = EVERYONE) {
  return {
    "join for everybody": () => push("join", { to, rooms: ["all"] }),
    "leave for everybody": () => push("leave", { to, rooms: ["all"] }),
    "set_session for everybody": () => push("set_session", { to, set: { theme: "dark" } }),
    "disconnect everybody": () => push("disconnect", { to }),
  };
}
