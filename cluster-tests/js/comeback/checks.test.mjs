// Each rule of the checker, with a history that breaks it and a similar one that does not.

import assert from "node:assert/strict";
import { test } from "node:test";
import { countReordered } from "../../deploy/vm/order.mjs";
import { AFTER_CALM, ALWAYS, check } from "./checks.mjs";
import { read } from "./history.mjs";
import { KNOWN } from "./known.mjs";
import { LIST_RULES } from "./list-checks.mjs";
import { MONITORING_RULES } from "./monitoring-checks.mjs";
import { MAX_AGE } from "./setups.mjs";

const RULES = { ...ALWAYS, ...AFTER_CALM, ...MONITORING_RULES };
const SETUP = { handlers: "webhook", nodes: 1, workers: 1, handover: "seamless", placement: "single", presence: "1s", tokens: "renewed" };

const event = (type, fields) => ({ type, tab: "ann", ...fields });
const token = (rooms, issued = 0) => ({ rooms, issued, iat: issued });
const connect = (socket, fields) => event("connect", { socket, rooms: ["staff"], token: token(["staff"]), ...fields });
const open = (tab) => [event("open", { tab, user: tab, login: "phone", canRecover: true }), connect(tab, { tab }), event("settled", { tab })];
const reconnect = (socket, fields) => [event("disconnect"), connect(socket, fields)];
const got = (notes, tab = "ann") => notes.map((note) => event("receive", { tab, note }));
const trouble = (part) => event("trouble", { part });
const calm = [event("whole"), event("calm")];

let ids = 0;
/** A call of the backend, or of `fields.tab`. With `null`, it has no result. */
const call = (name, fields, result = {}) => [{ type: "call", id: ++ids, name, ...fields }, result ? { type: "done", id: ids, ...result } : []];
const emit = (note, room = "staff", result) => call("emit", { note, room }, result);
const ask = (name, fields, result) => call(name, { tab: "ann", ...fields }, result);
const say = (note) => ask("emit", { note, room: "staff" }, null);
const order = (name, room) => call(name, { user: "ann", room });
const logout = (login) => call("logout", { user: "ann", login });
const publish = (room = "staff") => event("publish", { note: 1, room });
const published = (fields) => event("published", { tab: "bob", note: 1, room: "staff", user: "ann", sender: "ann", ...fields });
const members = (view, list, fields) => event("members", { view, members: list, ...fields });
const request = (note, fields) => event("request", { socket: "ann", note, ...fields });
const parts = (indexes, user = "ann") => indexes.map((index) => event("part", { run: "w1:1", index, user }));
const ticks = (numbers, process = "w1") => numbers.map((number) => event("tick", { process, number }));
const mark = (state, process, socket = "ann") => event("mark", { state, process, socket });
const lateEnd = [mark("online", "w1"), mark("online", "w2"), mark("offline", "w1")];
const NO_COUNTS = { events: 0, failures: 0, acks: 0, awaited: 0, lostWorkers: 0 };
const reading = (counts, traces = {}, process = "n1-1") => event("reading", { counts: { [process]: { ...NO_COUNTS, ...counts } }, traces });
const nextStep = (isLast) => event("step", { isLast });
const stop = (part, cause) => event("trouble", { part, cause });
const cut = (name) => event("trouble", { part: "node", name });
const wait = Array(MAX_AGE).fill(event("probe"));
const trace = (reasons, isListed = false) => ({ ann: { reasons, isListed } });
const ANN = ["user:ann ann"];

/** For each rule, histories that are wrong if their argument is true. Each continues after Ann has connected. */
const CASES = {
  overcounted: {
    "an event counts twice": (bad) => [ask("echo"), bad ? [] : event("probe"), reading({ events: 2 })],
    "an event counts again after a restart": (bad) => [ask("echo"), reading({ events: 1 }), reading({ events: +bad }, {}, "n1-2")],
    "an ack is still awaited after it came": (bad) => [ask("echo"), reading({ events: 1, acks: 1, awaited: +bad })],
  },
  uncounted: {
    "an ack is not counted": (bad) => [ask("echo"), reading({ events: 1, acks: +!bad })],
    "a node that has not restarted lacks an event": (bad) => [reading({}), nextStep(), ask("echo"), reading({}, {}, bad ? "n1-1" : "n1-2")],
  },
  awaiting: {
    "a node awaits an ack of an ended connection": (bad) => [ask("echo", {}, null), bad ? reconnect("ann") : [], reading({ awaited: 1 })],
    "a node awaits an ack in the last step": (bad) => [nextStep(bad), reading({ awaited: 1 })],
  },
  falseFailure: { "a handler counts as failed": (bad) => [reading({ failures: +bad })] },
  lostWorkers: {
    "a planned stop counts": (bad) => [stop("worker", bad ? "SIGTERM" : "SIGKILL"), reading({ lostWorkers: 1 })],
    "a kill does not count": (bad) => [stop("worker", "SIGKILL"), bad ? [] : stop("node", "SIGKILL"), reading({})],
    "a kill counts twice": (bad) => [reading({ lostWorkers: 1 }), nextStep(), stop("worker", "SIGKILL"), reading({ lostWorkers: bad ? 3 : 2 })],
  },
  untraced: {
    "an end leaves no trace": (bad) => [event("disconnect"), reading({}, trace(bad ? [] : ["transport close"]))],
    "a socket is neither listed nor ended": (bad) => [event("disconnect"), reading({}, trace([], !bad))],
    "a node that has not restarted lacks an end": (bad) => [reading({}), event("disconnect"), reading({}, trace([]), bad ? "n1-1" : "n1-2")],
    "an end has no reason": (bad) => [event("disconnect"), reading({}, trace([bad ? null : "transport close"]))],
  },
  endedEarly: { "a connected socket has an end": (bad) => [reading({}, trace(["ping timeout"])), bad ? [] : reconnect("ann"), ask("echo")] },
  doubled: {
    "a note comes again after a recovery": (bad) => [emit(1), got([1]), reconnect("ann"), got(bad ? [1] : [])],
    "a note comes more often than it was tried": (bad) => [say(1), bad ? [] : say(1), got([1, 1])],
  },
  ticked: {
    "a tick comes after a later one of its process": (bad) => [ticks([1, 3]), ticks([2], bad ? "w1" : "w2")],
    "a tick comes again after a recovery": (bad) => [ticks([1]), reconnect(bad ? "ann" : "new"), ticks([1])],
  },
  missedTick: {
    "a member misses a tick": (bad) => [order("join", "busy"), wait, ticks(bad ? [1, 3] : [1, 2])],
    "a lost quorum costs a tick": (bad) => [order("join", "busy"), wait, ticks([1]), cut("n1>n2,n3>n1"), cut("n2"), ticks([bad ? 3 : 2])],
    "a socket misses an emit on its old object": (bad) => [wait, ticks([1], "w1/1"), reconnect("ann"), ticks([bad ? 3 : 2], "w1/1")],
  },
  forgotten: {
    "a recovery loses the data of a join": (bad) => [ask("join", { room: "doc" }, { count: 1, changesRooms: bad }), reconnect("ann"), ask("echo", {}, { count: 1 })],
    "a recovery loses old data": (bad) => [
      [ask("echo", {}, { count: 1 }), event("trouble", { part: "node", at: bad ? 5000 : 1000 })],
      [event("disconnect", { at: 5001 }), connect("ann", { at: 5002 }), ask("echo", { at: 5003 }, { count: 1, at: 5004 })],
    ],
  },
  inverted: {
    "a socket ends after its recovery": (bad) => (bad ? lateEnd : [mark("online", "w1"), mark("offline", "w1"), mark("online", "w2")]),
    "a socket ends late without a warning": (bad) => [lateEnd, bad ? [] : event("exception", { cause: "expired wait" })],
    "a socket ends late in a worker that is not lost": (bad) => [lateEnd, event("exception", { cause: "lost worker", process: bad ? "w2" : "w1" })],
  },
  duplicated: {
    "a user of a killed node has two sockets": (bad) => [
      [mark("online", "w1"), bad ? [] : mark("offline", "w1"), mark("online", "w1", "new")],
      [event("return", { previous: "ann", socket: "new" }), bad ? mark("offline", "w1") : []],
    ],
  },
  miscounted: {
    "the list lacks a connected user": (bad) => [mark("online", "w1"), bad ? mark("offline", "w1") : [], calm],
    "a living worker keeps a user": (bad) => [mark("online", "w1"), event("disconnect"), event("trouble", { name: bad ? "w2" : "w1", cause: "SIGKILL" }), calm],
  },
  unlisted: {
    "two pages have the same socket": (bad) => [event("listing", { began: 0, ids: ["ann", bad ? "ann" : "bob"] })],
    "no page has a socket that stays connected": (bad) => [event("listing", { began: 1e6, ids: [] }), bad ? [] : event("disconnect"), calm],
  },
  reordered: {
    "a note overtakes a confirmed one": (bad) => [emit(1, "staff", bad ? {} : null), emit(2), got([2, 1])],
    "the events of a connection change places": (bad) => [say(1), bad ? [] : reconnect("ann"), say(2), got([2, 1])],
    "two sockets see different orders": (bad) => [open("bob"), emit(1, "staff", null), emit(2), got([1, 2]), got(bad ? [2, 1] : [1, 2], "bob")],
  },
  lost: {
    "a recovery leaves a gap": (bad) => [emit(1), reconnect(bad ? "ann" : "new"), emit(2), got([2])],
    "a retry is confirmed and never shown": (bad) => [say(1), reconnect(bad ? "ann" : "new"), bad ? [] : event("settled"), ask("emit", { note: 1, room: "staff" }), emit(2), got([2])],
    "reconnect withholds a note of an added room": (bad) => [order("join", "guests"), emit(1, "guests"), order("reconnect"), reconnect(bad ? "ann" : "new"), emit(2), got([2])],
    "reconnect withholds a note of a token's room": (bad) => [emit(1), order("reconnect"), reconnect(bad ? "ann" : "new"), emit(2), got([2])],
    "a note is missing before reconnect": (bad) => [order("join", "guests"), emit(1, "guests"), emit(2), got(bad ? [2] : [1, 2]), order("reconnect")],
    "a confirmed join has no effect": (bad) => [ask("join", { room: "doc" }, bad ? {} : null), emit(1, "doc"), emit(2), got([2])],
    "a join has no effect after a leave has timed out": (bad) => [
      [ask("leave", { room: "doc" }, null), bad ? calm : []],
      [ask("join", { room: "doc" }), emit(1, "doc"), emit(2), got([2])],
    ],
  },
  forbidden: {
    "a note is for another room": (bad) => [emit(1, bad ? "other" : "staff"), got([1])],
    "a note follows the backend's leave": (bad) => [order("leave", bad ? "staff" : "other"), emit(1), got([1])],
    "a renewal keeps a room": (bad) => [ask("renew", { token: token([]) }, bad ? {} : { error: "Unavailable" }), emit(1), got([1])],
    "a recovery keeps a room that the token lacks": (bad) => [reconnect("ann", bad && { token: token([]) }), emit(1), got([1])],
    "a revoked token gets in": (bad) => [order("revoke"), reconnect("new", { token: token(["staff"], bad ? 0 : 99) }), emit(1), got([1])],
    "a device gets a note after its logout": (bad) => [logout(bad ? "phone" : "laptop"), emit(1), got([1])],
    "an added room outlives reconnect": (bad) => [order("join", "guests"), bad ? order("reconnect") : [], reconnect("ann"), emit(1, "guests"), got([1])],
    "a connection outlives reconnect": (bad) => [order("reconnect"), emit(1), bad ? [] : reconnect("new"), got([1])],
    "a socket outlives reconnect": (bad) => [order("reconnect"), reconnect(bad ? "ann" : "new"), emit(1), got([1])],
    "an offline socket outlives reconnect": (bad) => [event("disconnect"), order("reconnect"), connect(bad ? "ann" : "new"), emit(1), got([1])],
  },
  outdated: {
    "a renewal follows a newer login": (bad) => [reconnect("ann", { token: token([], 9) }), ask("renew", { token: token([], 8) }, bad ? {} : { error: "OlderToken" })],
    "a renewal goes back behind the login": (bad) => [reconnect("ann", { token: token([], 8) }), ask("renew", { token: token([], 9) }), ask("renew", { token: token([], bad ? 7 : 8) })],
  },
  unrecovered: {
    "a call other than reconnect ends a socket": (bad) => [order("join", "guests"), bad ? [] : order("reconnect"), reconnect("new")],
    "the logout of another device ends a socket": (bad) => [logout(bad ? "laptop" : "phone"), reconnect("new")],
    "a short absence ends a socket": (bad) => reconnect("new", !bad && { at: 30_000 }),
    "an equal token ends a socket": (bad) => reconnect("new", !bad && { token: token([]) }),
  },
  unanswered: { "a seamless handover loses an event": (bad) => [trouble(bad ? "worker" : "node"), say(1), calm] },
  refused: {
    "push gives a final error": (bad) => emit(1, "staff", bad ? { error: "BadTarget" } : {}),
    "a page fails with the nodes": (bad) => [trouble(bad ? "node" : "worker"), call("page", { port: "w1" }, { error: "502" })],
    "a page gets 503 while nodes and workers are healthy": (bad) => [trouble(bad ? "clients" : "node"), call("page", { port: "w1" }, { error: "503 " })],
  },
  webhook: {
    "a member joins twice": (bad) => members("webhook", [], { errors: bad ? ["joined twice"] : [] }),
    "a second reset comes": (bad) => members("webhook", [], { resets: bad ? 2 : 1 }),
  },
  stored: {
    "a confirmed note has not reached the backend": (bad) => [ask("emit", { note: 1 }), bad ? [] : request(1)],
    "a node repeats a request": (bad) => [say(1), bad ? [] : say(1), request(1), request(1)],
  },
  shown: { "a retry shows a note again": (bad) => [say(1), say(1), got(bad ? [1, 1] : [1])] },
  overtaken: { "a note overtakes one from before a recovery": (bad) => [say(1), reconnect("ann"), say(2), (bad ? [2, 1] : [1, 2]).map((note) => request(note))] },
  revoked: {
    "a waiting note outlasts a revocation": (bad) => [say(1), order(bad ? "revoke" : "reconnect"), request(1, { at: 5000 })],
    "a waiting note outlasts a logout": (bad) => [say(1), logout(bad ? "phone" : "laptop"), request(1, { at: 5000 })],
  },
  readmitted: {
    "a device connects after its logout": (bad) => [logout(bad ? "phone" : "laptop"), event("login"), reconnect("new")],
    "a device recovers after its logout": (bad) => [bad ? [logout("phone"), event("login")] : [event("login"), logout("phone")], reconnect("ann")],
    "a working node renews a token after its logout": (bad) => [logout("phone"), bad ? [] : trouble("node"), ask("renew", { token: token([]), at: 5000 })],
  },
  disturbed: {
    "the logout of another device refuses a token": (bad) => [logout(bad ? "laptop" : "phone"), event("refusal", { error: "TokenRevoked" })],
  },
  online: { "a device stays connected after its logout": (bad) => [event("logout"), bad ? [] : event("disconnect")] },
  published: {
    "an event comes twice": (bad) => [open("bob"), publish(), published(), bad ? published() : []],
    "an event returns to its sender": (bad) => [open("bob"), publish(), published(bad && { tab: "ann" })],
    "an event names another user": (bad) => [open("bob"), publish(), published(bad && { user: "cem" })],
    "an event names another socket": (bad) => [open("bob"), publish(), published(bad && { sender: "cem" })],
    "a stranger publishes": (bad) => [open("bob"), ask("join", { tab: "bob", room: "doc" }), bad ? [] : ask("join", { room: "doc" }), publish("doc"), published({ room: "doc" })],
    "an event follows the receiver's leave": (bad) => [
      [open("bob"), ask("leave", { tab: "bob", room: "staff" }), bad ? [] : trouble("node")],
      [{ ...publish(), at: 5000 }, published({ at: 5001 })],
    ],
  },
  streamed: {
    "a part reaches another user": (bad) => parts([0], bad ? "bob" : "ann"),
    "a recovery repeats a part": (bad) => [parts([0]), reconnect("ann"), parts([bad ? 0 : 3])],
    "a replicated emit overtakes a direct one": (bad) => [trouble(bad ? "worker" : "node"), parts([0, 1, 3])],
  },
  stalled: { "a stream waits for drain for ever": (bad) => [calm, parts(bad ? [0] : [0, 1, 2, 3])] },
  offline: {
    "a tab stays away": (bad) => [event("disconnect"), bad ? [] : event("close")],
    "a tab stays away without a logout": (bad) => [event("disconnect"), bad ? [] : event("logout")],
  },
  unheard: { "only an earlier connection got an ack": (bad) => [calm, ask("echo"), reconnect("ann"), ask("echo", {}, bad ? null : {})] },
  pending: { "a call never ends": (bad) => [emit(1, "staff", bad ? null : {}), calm] },
  deaf: { "one of two rooms is silent": (bad) => [order("join", "guests"), calm, emit(1), emit(2, "guests"), got(bad ? [1] : [1, 2])] },
  misplaced: {
    "a standby makes the page": (bad) => [calm, ask("echo", {}, { worker: "a" }), call("page", { port: "w1" }, { worker: bad ? "b" : "a" })],
    "two workers serve one key": (bad) => [
      [open("bob"), calm, ask("echo", { tab: "bob" }, { worker: bad ? "b" : "a" })],
      [ask("echo", {}, { worker: "a" }), call("page", { port: "w1" }, { worker: "a" })],
    ],
  },
  presence: {
    "the backend lacks a member": (bad) => [calm, members("n1", ANN), members("webhook", bad ? [] : ANN)],
    "a node keeps a member": (bad) => [calm, members("webhook", ANN), members("n1", bad ? [...ANN, "doc:1 ann"] : ANN)],
    "a watcher keeps a member": (bad) => [
      [event("want", { room: "presence:doc:1", isIn: true }), event("list", { room: "doc:1", users: bad ? ["bob"] : [] })],
      [calm, members("webhook", ANN), members("n1", ANN)],
    ],
  },
};

const eventsOf = (history) => [event("step", { isLast: true }), open("ann"), history].flat(Infinity).map((one, at) => ({ at, began: at, ...one }));

for (const [rule, find] of Object.entries(RULES)) {
  for (const [name, history] of Object.entries(CASES[rule])) {
    test(`${rule}: the checker notices that ${name}`, () => {
      const setup = ["stalled", "forgotten", "falseFailure"].includes(rule) || rule in LIST_RULES ? { ...SETUP, handlers: "node", handover: "reconnect" } : { ...SETUP, ...(rule === "missedTick" && { placement: false }) };
      const findings = (bad) => check({ [rule]: find }, read(eventsOf(history(bad))), setup).map(({ text }) => text);
      assert.deepEqual(findings(false), []);
      assert.notDeepEqual(findings(true), []);
    });
  }
}

test("ticks must keep their order, also after an unplanned loss of a link", () => {
  const count = (numbers) => check({ ticked: RULES.ticked }, read(eventsOf([stop("node", "SIGSTOP"), ticks(numbers)])), SETUP).length;
  assert.deepEqual([count([1, 2]), count([2, 1]), count([1, 1])], [0, 1, 1]);
});

test("a leave excuses an earlier note only if a worker may have applied it before the note reached its node", () => {
  const countLost = (handlers, events) => check({ lost: RULES.lost }, read(eventsOf(events)), { ...SETUP, handlers }).length;
  const leave = (room) => ask("leave", { room }, { worker: "w1" });
  const overtaken = (first, room = "staff") => [first, emit(2), leave(room), got([2])];
  const noteOf = (worker) => ask("emit", { note: 1, room: "staff" }, { worker });
  const withLaterNote = (events) => [order("join", "doc"), emit(1, "doc"), emit(2), events];
  assert.equal(countLost("node", overtaken(emit(1))), 0);
  assert.equal(countLost("node", overtaken(noteOf("w2"))), 0);
  assert.equal(countLost("node", overtaken(noteOf("w1"))), 1, "the worker's own emit");
  assert.equal(countLost("node", overtaken(emit(1), "other")), 1, "another room");
  assert.equal(countLost("webhook", overtaken(emit(1))), 1, "no worker");
  assert.equal(countLost("node", withLaterNote([leave("doc"), got([2])])), 0);
  assert.equal(countLost("node", withLaterNote([got([2]), leave("doc")])), 1, "the node had the note");
});

test("an offline tab is excused only while its upgrade is stuck", () => {
  for (const states of [[], [true], [true, false]]) {
    const story = read(eventsOf([event("disconnect"), states.map((isStuck) => event("stuckUpgrade", { isStuck }))]));
    const [finding] = check({ offline: RULES.offline }, story, SETUP);
    assert.equal(Object.values(KNOWN).some((isKnown) => isKnown(finding)), states.length === 1);
  }
});

test("the checker of the virtual machine has the rule `reordered`", () => {
  const emit = (at, fields) => ({ at, confirmed: Infinity, ...fields });
  const [first, second, afterReconnect] = [emit(1, { connection: "ann 1" }), emit(2, { connection: "ann 1" }), emit(3, { connection: "ann 2" })];
  const [pushed, pushedLater] = [emit(1, { confirmed: 2.5 }), emit(3, { confirmed: 4 })];
  assert.equal(countReordered([[afterReconnect, first, second, pushedLater], [afterReconnect, second]]), 0);
  assert.equal(countReordered([[second, pushed]]), 0);
  assert.equal(countReordered([[second, first], [second, first]]), 1);
  assert.equal(countReordered([[pushedLater, pushed]]), 1);
  assert.equal(countReordered([[afterReconnect, pushed]]), 1);
  assert.ok(countReordered([[first, afterReconnect], [afterReconnect, first]]) > 0);
});
