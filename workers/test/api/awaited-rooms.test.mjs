// `confirmRooms` in Node.js, and the second run after a handover. The node is scripted, except in the last test.

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { after, test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { Cause, end, stateOf } from "../../node/lib/sockets/life-cycle.js";
import { ask, connect as connectClient } from "../lib/clients.mjs";
import { Cluster, until, within } from "../lib/cluster.mjs";
import { scriptedNode } from "../lib/scripted.mjs";
import { serve } from "../lib/servers.mjs";

const CONNECTION = {
  url: "/socket.io/?EIO=4&transport=polling",
  headers: {},
  address: "127.0.0.1",
  secure: false,
  remote: false,
  protocol: 4,
};

function connect(s, { c = s, stage = 0, rooms = [], data = {}, session = {} } = {}) {
  return ["connect", s, c, `s${s}`, "/", stage, {}, { ...CONNECTION, id: `c${c}` }, rooms, data, session];
}

async function start(t, drainTimeout = 0) {
  const node = await scriptedNode(t);
  const io = new Server({ flotilla: { handover: "seamless", url: node.workersUrl, drainTimeout } });
  t.after(() => io.close());
  const [link] = await Promise.all([node.link({ max_data_bytes: 10_000 }), io.start()]);
  const warnings = [];
  const note = ({ message }) => warnings.push(message);
  process.on("warning", note);
  t.after(() => process.off("warning", note));
  return {
    io,
    node,
    link,
    warns: (pattern) => until("a warning", () => warnings.some((message) => pattern.test(message))),
    /** Resolves to the worker's frames, once it has handled all frames of the node so far. */
    async sync() {
      link.send(["server_event", "/", ["$flotilla:probe"], 1]);
      await until("the probe's answer", () => link.frames.some(([kind]) => kind === "server_answer"));
      return link.frames.splice(0).filter(([kind]) => kind !== "done" && kind !== "server_answer");
    },
    async admit(s, ...frames) {
      link.send(connect(s));
      await link.take("accept");
      link.send(["connected", s], ...frames);
    },
    confirm: async (isComplete = true) => link.send(["answered", (await link.take("sockets_join"))[5], isComplete]),
  };
}

/** Returns what the listeners have seen that a `connection` handler adds after `change`. */
function listenAfter(io, change) {
  const seen = [];
  io.on("connection", async (socket) => {
    await change(socket);
    seen.push(`changed ${socket.id}`);
    socket.on("say", (text) => seen.push(text)).on("disconnect", (reason) => seen.push(reason));
  });
  return seen;
}

const confirmedJoin = (socket, room = "deck") => socket.server.confirmRooms(socket.join(room));
const say = (s, text) => ["event", s, ["say", text], 0, 0];
const hasSeen = async (seen, expected) => {
  await until("the listeners", () => seen.length >= expected.length);
  assert.deepEqual(seen, expected);
};

for (const [name, change] of Object.entries({
  join: (socket) => socket.join("deck"),
  leave: (socket) => socket.leave("deck"),
  "two joins at once": (socket) => [socket.join("deck"), socket.join("hold")],
  socketsJoin: ({ server }) => server.in("others").socketsJoin("deck"),
  socketsLeave: ({ nsp }) => nsp.socketsLeave("deck"),
})) {
  test(`${name}: confirmRooms ends at the confirmation, and later listeners miss nothing`, async (t) => {
    const { io, link, admit, sync } = await start(t);
    const seen = listenAfter(io, (socket) => io.confirmRooms(change(socket)));
    await admit(1, say(1, "a"), say(1, "b"), ["disconnected", 1, "transport close"], ["closed", 1, "transport close"]);
    const question = (await sync()).findLast(([kind]) => kind === "sockets_join");
    assert.deepEqual(question.slice(0, 5), ["sockets_join", "/", [], [], []]);
    assert.deepEqual(seen, []);
    link.send(["answered", question[5], true]);
    await hasSeen(seen, ["changed s1", "a", "b", "transport close"]);
  });
}

test("no other handler runs inside a join or a leave", async (t) => {
  const { io, link, admit, sync } = await start(t);
  const seen = [];
  io.on("connection", (socket) =>
    socket.on("say", async (text) => {
      seen.push(text);
      for (const change of ["join", "leave"]) await socket[change]("deck");
      for (const change of ["socketsJoin", "socketsLeave"]) await io[change]("deck");
      seen.push(text);
    }),
  );
  await admit(1);
  await admit(2);
  link.send(say(1, "a"), say(2, "b"));
  await sync();
  assert.deepEqual(seen, ["a", "a", "b", "b"]);
});

test("each confirmRooms waits for the cluster, and later listeners miss nothing", async (t) => {
  const { io, admit, confirm } = await start(t);
  const seen = listenAfter(io, async (socket) => {
    for (const room of ["deck", "hold"]) await confirmedJoin(socket, room);
  });
  await admit(1, say(1, "a"));
  await confirm();
  await confirm();
  assert.deepEqual(seen, []);
  await hasSeen(seen, ["changed s1", "a"]);
});

test("confirmRooms returns without a cluster", async () => {
  assert.equal(await new Server({ flotilla: false }).confirmRooms(), undefined);
});

test("events wait for a series of changes, but the events of other clients do not", async (t) => {
  const { io, link, admit, confirm, sync } = await start(t);
  const seen = listenAfter(io, async (socket) => {
    if (socket.id === "s2") return;
    await confirmedJoin(socket);
    await io.confirmRooms(io.in("others").socketsJoin("deck"));
  });
  await admit(2);
  await admit(1, say(1, "held"), say(2, "free"));
  await confirm();
  const question = (await until("the second question", () => link.frames.find((frame) => frame.length === 6)))[5];
  await sync();
  assert.deepEqual(seen, ["changed s2", "free"]);
  link.send(["answered", question, true]);
  await hasSeen(seen, ["changed s2", "free", "changed s1", "held"]);
});

test("a client that leaves a namespace and enters it again keeps that order", async (t) => {
  const { io, link, admit, confirm } = await start(t);
  const seen = listenAfter(io, (socket) => socket.id === "s1" && confirmedJoin(socket));
  await admit(1, ["disconnected", 1, "client namespace disconnect"], connect(2, { c: 1 }));
  await confirm();
  await link.take("accept");
  link.send(["connected", 2], say(2, "again"));
  await hasSeen(seen, ["changed s1", "client namespace disconnect", "changed s2", "again"]);
});

test("nothing waits without confirmRooms, in a handler or in the middleware", async (t) => {
  const { io, admit, sync } = await start(t);
  io.use(async (socket, next) => next(await socket.join("early")));
  const seen = listenAfter(io, (socket) => socket.join("deck"));
  await admit(1, say(1, "a"));
  assert.deepEqual(
    (await sync()).filter(([kind]) => kind !== "data"),
    [["join", 1, ["deck"]]],
  );
  assert.deepEqual(seen, ["changed s1", "a"]);
});

test("a failed change resolves with a warning, and a report of the rooms is not held", async (t) => {
  const { io, link, admit, confirm, warns } = await start(t);
  const seen = listenAfter(io, async (socket) => {
    await confirmedJoin(socket);
    seen.push(socket.rooms.has("deck"));
  });
  await admit(1, say(1, "a"));
  await until("the join", () => link.frames.some(([kind]) => kind === "join"));
  link.send(["rooms", 1, []]);
  await confirm(false);
  await hasSeen(seen, [false, "changed s1", "a"]);
  await warns(/has not confirmed an awaited join or leave/);
});

test("a lost link ends the wait, and the held events come before the disconnect", async (t) => {
  const { io, node, link, admit, sync } = await start(t);
  const seen = listenAfter(io, confirmedJoin);
  await admit(1, say(1, "a"));
  await sync();
  link.ws.terminate();
  await hasSeen(seen, ["changed s1", "a", "transport close"]);

  const change = io.confirmRooms(io.socketsJoin("deck")).then(() => "confirmed");
  const next = await node.link();
  await next.take("sockets_join");
  next.send(["sockets", (await next.take("fetch"))[4], [], true]);
  assert.equal(await within("the change", change), "confirmed");
});

test("a stopping worker releases its clients only after their held events", async (t) => {
  const { io, link, admit, sync } = await start(t, 600_000);
  const seen = listenAfter(io, confirmedJoin);
  await admit(1, say(1, "a"));
  const question = (await sync()).findLast(([kind]) => kind === "sockets_join")[5];
  // Each look at the clock takes 100 ms, so the worker's short wait for running handlers ends soon.
  let now = performance.now();
  const clock = t.mock.method(performance, "now", () => (now += 100));
  const closed = io.close();
  await until("many looks at the clock", () => clock.mock.callCount() > 50);
  await sync();
  assert.equal(link.isReleased, false);
  link.send(["answered", question, true]);
  await within("the close", closed);
  assert.deepEqual(seen, ["changed s1", "a"]);
});

test("a flood of events is not held without a limit", async (t) => {
  const { io, admit, sync, confirm, warns } = await start(t);
  let count = 0;
  io.on("connection", (socket) => confirmedJoin(socket.on("say", () => count++)));
  await admit(1, ...Array.from({ length: 1030 }, () => say(1, "a")));
  await warns(/more than 1024 wait/);
  await confirm();
  await until("all events", () => count === 1030);
  await sync();
});

test("a socket from another worker gets its events after a confirmed join", async (t) => {
  const { io, link, confirm } = await start(t);
  const seen = listenAfter(io, confirmedJoin);
  link.send(connect(1, { stage: 1 }));
  await confirm();
  await link.take("accept");
  link.send(say(1, "a"));
  await hasSeen(seen, ["changed s1", "a"]);
});

/** The backend has removed the room "staff" and the role. */
async function takeOver(t, data) {
  const started = await start(t);
  started.io.use((socket, next) => next(socket.setSession({ role: "admin" })));
  started.io.on("connection", async (socket) => {
    await new Promise(setImmediate);
    socket.join(["staff", 7]);
    socket.leave("given");
    socket.nsp.in(7).socketsJoin("crew");
    await new Promise((resolve) => started.io.once("go", resolve));
    socket.on("enter", (room) => void socket.join(room));
  });
  started.link.send(connect(1, { stage: 2, rooms: ["7", "given"], session: { user: "ann" }, data }));
  await until("the second run", () => started.io.sockets.listenerCount("go") > 0);
  return { ...started, socket: started.io.sockets.sockets.get("s1") };
}

const WRITES = ["set_session", "join", "leave", "join", "sockets_join"];
const writesIn = (frames) => frames.map(([kind]) => kind).filter((kind) => WRITES.includes(kind));

test("a second run restores no room and no session value, while the writes of other code count", async (t) => {
  const { link, socket, sync, warns } = await takeOver(t);
  assert.deepEqual(await sync(), []);
  assert.deepEqual(socket.rooms, new Set(["s1", 7, "given"]));
  assert.deepEqual(socket.session, { user: "ann" });

  socket.leave("given");
  assert.deepEqual(await sync(), [["leave", 1, ["given"]]]);
  await warns(/code outside the awaited connection handler has changed the rooms/);
  link.send(["server_event", "/", ["go"], 0]);
  await link.take("accept");
  link.send(["event", 1, ["enter", "deck"], 0, 0]);
  assert.deepEqual(await sync(), [["join", 1, ["deck"]]]);
});

test("a second run changes other sockets only after a wait, with a warning", async (t) => {
  const { io, link, sync, warns } = await start(t);
  io.on("connection", async (socket) => {
    socket.to("user").socketsLeave(`early ${socket.id}`);
    await null;
    socket.to("user").socketsLeave(`late ${socket.id}`);
  });
  const interrupted = connect(2, { stage: 2, data: { $flotilla: { isConnecting: true } } });
  link.send(connect(1, { stage: 2 }), interrupted, connect(3, { stage: 2 }).with(6, { pid: "recovers" }));
  await until("three sockets", () => io.sockets.sockets.size === 3);
  const rooms = (await sync()).flatMap((frame) => (frame[0] === "sockets_leave" ? frame[4] : []));
  assert.deepEqual(rooms.sort(), ["early s2", "early s3", "late s1", "late s2", "late s3"]);
  await warns(/socketsLeave for other sockets after a wait/);
});

test("callbacks with the async context of another socket are judged by the socket that they change", async (t) => {
  const { io, link, sync } = await start(t);
  // The callbacks of a driver have the context of the call that has opened its connection.
  let inDriver;
  const callbacks = [];
  io.use((socket, next) => {
    inDriver ??= AsyncResource.bind((callback) => callback());
    callbacks.push(() => next(void socket.join("team")));
  });
  link.send(connect(1, { stage: 2 }), connect(2), connect(3, { stage: 2 }));
  await until("the middleware", () => callbacks.length === 3);
  inDriver(() => io.in("others").socketsLeave("team"));
  for (const callback of callbacks.reverse()) inDriver(callback);
  const writes = (await sync()).filter(([kind]) => kind === "join" || kind === "sockets_leave");
  assert.deepEqual(writes, [
    ["sockets_leave", "/", ["others"], [], ["team"]],
    ["join", 2, ["team"]],
  ]);
});

test("the writes count if the previous worker has died in the first run", async (t) => {
  const { io, link, admit, confirm } = await start(t);
  listenAfter(io, confirmedJoin);
  await admit(1);
  const [, , unfinished] = await until("the note", () => link.frames.find(([kind]) => kind === "data"));
  await confirm();
  link.frames.length = 0;
  const [, , finished] = await link.take("data");
  assert.deepEqual(writesIn(await (await takeOver(t, unfinished)).sync()), WRITES);
  assert.deepEqual(writesIn(await (await takeOver(t, finished)).sync()), []);
});

test("an interrupted first run keeps its writes only if the next worker will drop its own", async (t) => {
  const { io, link, admit } = await start(t);
  io.on("connection", () => new Promise(() => {}));
  await admit(1);
  await link.take("data");
  await link.take("data");
  await admit(2);
  await link.take("data");
  const { handles } = io.sockets.adapter;
  const [slow, recent] = [handles.get("s1"), handles.get("s2")];
  slow.worker.outbound.takesNames = true;
  for (const handle of [slow, recent]) end(handle, Cause.HANDED_OVER);
  const states = (handle) => ["join", "session", "emit"].map((effect) => stateOf(handle, effect));
  assert.deepEqual(states(slow), ["away", "away", "ended"]);
  assert.deepEqual(states(recent), ["ended", "ended", "ended"]);
});

const cluster = new Cluster();
after(() => cluster.stop());

test("on three nodes, another worker's emit sees a confirmed change, and a handover restores nothing", async (t) => {
  const { nodes } = await cluster.start(3);
  const first = await serve(t, cluster, { node: nodes[1] });
  async function handle(socket) {
    socket.setSession({ role: "admin" });
    await confirmedJoin(socket, "staff");
    socket.on("state", (ack) => ack([[...socket.rooms].slice(1), socket.session ?? null]));
    socket.on("change", async (change, room, ack) => {
      await socket.server.confirmRooms(socket[change](room));
      second.to(room).emit("said", `${change} ${room}`);
      await second.in(room).fetchSockets();
      ack();
    });
  }
  first.on("connection", handle);
  const client = await connectClient(t, nodes[2].url);
  const heard = [];
  client.on("said", (text) => heard.push(text));
  assert.deepEqual(await ask(client, "state"), [["staff"], { role: "admin" }]);
  const second = (await serve(t, cluster, { node: nodes[0] })).on("connection", handle);
  const rooms = Array.from({ length: 10 }, (_, index) => `job:${index}`);
  for (const room of rooms) for (const change of ["join", "leave"]) await ask(client, "change", change, room);

  first.sockets.sockets.get(client.id).setSession({ role: undefined });
  await first.confirmRooms(first.socketsLeave("staff"));
  await first.close();
  assert.deepEqual(await ask(client, "state"), [[], null]);
  second.to("staff").emit("said", "for the staff");
  second.emit("said", "last");
  await until("the last emit", () => heard.includes("last"));
  assert.deepEqual(heard, [...rooms.map((room) => `join ${room}`), "last"]);
});
