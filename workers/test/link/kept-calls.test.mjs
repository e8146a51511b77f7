// Which calls a Node.js worker numbers, and what it does with them at the end of a link. The node is scripted.

import assert from "node:assert/strict";
import { test } from "node:test";
import { until } from "../lib/cluster.mjs";
import { admit, connectFrame, scriptedServer, sync } from "../lib/scripted-server.mjs";

const COUNTING = { settled: 0, max_message_bytes: 8e6 };
const RECOVERY = { login: { recovery: true, claim: "7.1" } };
const MEBIBYTE = "x".repeat(1024 * 1024);

const event = (socket, name) => ["event", socket, [name], 0, 0];
const nameOf = ([kind, ...fields]) => ({ emit: fields[3]?.[0], send: fields[1]?.[0] })[kind] ?? kind;

/** Resolves to the numbered calls since the last look, each as its number and its event or kind. */
async function numbered(link) {
  await sync(link);
  return link.calls.splice(0).map(([number, frame]) => `${number} ${nameOf(frame)}`);
}

async function start(t, flotilla, connect) {
  const printed = [t.mock.method(process, "emitWarning", () => {}), t.mock.method(console, "error", () => {})];
  const server = await scriptedServer(t, COUNTING, { flotilla });
  const socket = await admit(server.io, server.link, 1, connect);
  await sync(server.link);
  const warnings = () => printed.flatMap(({ mock }) => mock.calls.map((call) => call.arguments[0])).join("\n");
  return { ...server, socket, warnings, breakLink: () => socket.conn.link.fail({ reason: "it broke" }) };
}

test("replicated effects get numbers, and no other frame does", async (t) => {
  const { io, link, socket } = await start(t);
  io.volatile.emit("volatile");
  socket.volatile.emit("volatile");
  io.direct.emit("direct");
  socket.direct.emit("direct");
  io.local.emit("local");
  io.timeout(1).emit("ask", () => {});
  socket.emit("ask", () => {});
  io.serverSideEmit("notice");
  io.emit("too large", MEBIBYTE.repeat(8));
  socket.data.count = 1;
  assert.deepEqual(await numbered(link), []);

  io.compress(false).emit("all");
  socket.emit("one");
  socket.join("deck");
  socket.leave("deck");
  socket.setSession({ role: "guest" });
  io.in("none").socketsJoin("deck");
  io.in("none").socketsLeave("deck");
  io.in("none").disconnectSockets();
  socket.disconnect();
  const changes = ["join", "leave", "set_session", "sockets_join", "sockets_leave", "sockets_disconnect", "disconnect"];
  const expected = ["all", "one", ...changes].map((name, at) => `${at + 1} ${name}`);
  assert.deepEqual(await numbered(link), expected);
});

test("the calls for a socket in the middleware get no number, except for removals", async (t) => {
  const { io, link } = await scriptedServer(t);
  const socket = await new Promise((resolve) => {
    io.use(resolve);
    link.send(connectFrame(1, { stage: 0 }));
  });
  await sync(link);
  socket.join("deck");
  socket.leave("deck");
  io.emit("late");
  assert.deepEqual(await numbered(link), ["1 leave", "2 late"]);
});

for (const [handover, expected] of [
  ["seamless", ["1 leave"]],
  ["reconnect", ["1 at once", "2 leave", "3 after a promise", "4 data", "5 join", "6 hello", "7 bye", "8 hello"]],
]) {
  test(`${handover}: the immediate effects with a number are ${expected.join(", ")}`, async (t) => {
    const { io, link, socket } = await start(t, { handover }, RECOVERY);
    socket.on("work", async () => {
      io.emit("at once");
      socket.leave("deck");
      socket.data.count = 1;
      await null;
      socket.emit("after a promise");
    });
    io.on("connection", (next) => {
      io.emit("hello");
      next.on("anything", () => {}).on("disconnect", () => io.emit("bye"));
    });
    const steps = [[event(1, "work")], [connectFrame(2), ["workers", 1]], [["disconnected", 2, "ping timeout"]]];
    for (const frames of [...steps, [connectFrame(3, { stage: 0 })], [["connected", 3]]]) {
      link.send(...frames);
      await sync(link);
    }
    assert.deepEqual(await numbered(link), expected);
  });
}

test("a timer and a server event get numbers, although they share the message of an event", async (t) => {
  const { io, link, socket } = await start(t);
  // On a busy machine, the slice could end between two frames.
  const now = performance.now();
  t.mock.method(performance, "now", () => now);
  socket.on("work", () => io.emit("immediate"));
  io.on("notice", () => io.emit("of a server event"));
  link.ws.once("message", (text) => (link.message = String(text)));
  const { link: own } = socket.conn;
  // The callback of a timer can run just before the flush.
  own.flush = () => {
    delete own.flush;
    io.emit("of a timer");
    own.flush();
  };
  link.send(event(1, "work"), ["server_event", "/", ["notice"], 0], event(1, "work"));
  await link.take("done");
  assert.match(link.message, /immediate.*of a server event.*immediate.*of a timer.*"done",3/);
  assert.deepEqual(await numbered(link), ["1 of a server event", "2 of a timer"]);
});

test("the effects of a held event get numbers, because its done has left", async (t) => {
  const { io, link, socket } = await start(t);
  const other = await admit(io, link, 2);
  other.on("work", () => io.emit("immediate"));
  socket.on("wait", () => io.confirmRooms());
  socket.on("work", async () => {
    io.emit("held");
    await null;
    io.emit("held, after a promise");
  });
  link.send(event(1, "wait"), event(1, "work"));
  const ask = (await link.take("sockets_join")).at(-1);
  await sync(link);
  link.send(["answered", ask, true], ...Array(4).fill(event(2, "work")));
  assert.deepEqual(await numbered(link), ["1 held", "2 held, after a promise"]);
});

test("a held event uses the name of its socket if the node has reported the end meanwhile", async (t) => {
  const { io, link } = await scriptedServer(t, { socket_names: true });
  const socket = await admit(io, link, 1, RECOVERY);
  socket.on("wait", () => io.confirmRooms()).on("work", () => socket.leave("deck"));
  link.send(event(1, "wait"), event(1, "work"), ["disconnected", 1, "transport close"]);
  const ask = (await link.take("sockets_join")).at(-1);
  await sync(link);
  link.send(["answered", ask, true]);
  await link.take("leave");
  assert.deepEqual(link.calls, [
    [1, ["done", 3]],
    [2, ["leave", ["/", "s1", "7.1"], ["deck"]]],
  ]);
});

test("a connection handler that a broken link interrupts can only remove its socket", async (t) => {
  const { io, link, relink } = await scriptedServer(t, { socket_names: true });
  const socket = await new Promise((resolve) => {
    io.on("connection", (socket) => new Promise(() => resolve(socket)));
    link.send(connectFrame(1));
  });
  t.mock.method(process, "emitWarning", () => {});
  socket.conn.link.fail({ reason: "it broke" });
  const next = await relink();
  await sync(next);
  socket.emit("greeting");
  socket.join("deck");
  socket.leave("paid");
  assert.deepEqual(await numbered(next), ["1 leave"]);
});

test("a new link gets the unsettled calls with their sockets' names, and then the backlog", async (t) => {
  const { io, link, relink, socket, breakLink } = await start(t, {}, RECOVERY);
  for (const name of ["settled", "committed", "sent"]) io.emit(name);
  link.send(["settled", 1]);
  await sync(link);
  socket.emit("never flushed", "$&");
  breakLink();
  io.emit("after the end");
  socket.leave("deck");
  io.emit("backlog");
  const next = await relink({ settled: 2 });
  await sync(next);
  assert.deepEqual(next.hello.calls, { process: link.hello.calls.process, link: 2, sent: 6 });
  assert.deepEqual(next.calls, [
    [3, ["emit", "/", [], [], ["sent"], 0, 0, 0, 0]],
    [4, ["send", ["/", "s1", "7.1"], ["never flushed", "$&"], 0, 0, 0, 0]],
    [5, ["emit", "/", [], [], ["after the end"], 0, 0, 0, 0]],
    [6, ["leave", ["/", "s1", "7.1"], ["deck"]]],
    [7, ["emit", "/", [], [], ["backlog"], 0, 0, 0, 0]],
  ]);
  next.ws.terminate();
  assert.deepEqual(await numbered(await relink({ settled: 5 })), ["6 leave", "7 backlog"]);
});

test("a move resends nothing, but a handover and a new start do, without a warning", async (t) => {
  const { io, link, relink, warnings } = await start(t);
  io.emit("first");
  link.send(["move", "a ticket"]);
  const moved = await relink({ settled: undefined, arrival: "a token" });
  await link.take("moved");
  link.send(["moved"]);
  io.emit("second");
  assert.deepEqual([moved.hello.calls, await numbered(moved)], [link.hello.calls, ["2 second"]]);
  moved.send(["stopping"]);
  assert.deepEqual(await numbered(await relink()), ["1 first", "2 second"]);
  await io.close();
  const [last] = await Promise.all([relink({ settled: 1 }), io.start()]);
  assert.deepEqual([await numbered(last), last.hello.replaces, warnings()], [["2 second"], undefined, ""]);
});

test("the limit applies only without a link, and leaves a reserve for removals", async (t) => {
  const { io, link, relink, breakLink, warnings } = await start(t);
  for (let count = 0; count < 21; count++) io.emit("large", MEBIBYTE);
  assert.deepEqual([(await numbered(link)).length, warnings()], [21, ""]);
  breakLink();
  io.emit("dropped");
  for (let count = 0; count < 5; count++) io.in(MEBIBYTE).disconnectSockets();
  assert.match(warnings(), /16 MiB of calls .* are dropped, .*\n.*reserve of 4 MiB/);
  const next = await relink({ settled: 20 });
  await until("the report of the drops", () => next.frames.some((frame) => frame[0] === "backlog" && frame[3] === 2));
  assert.deepEqual(await numbered(next), ["21 large", ...[22, 23, 24, 25].map((it) => `${it} sockets_disconnect`)]);
});

test("beyond the limit, a fenced node gets only removals", async (t) => {
  const { io, link, socket, warnings } = await start(t);
  link.send(["fenced"]);
  await sync(link);
  for (let count = 0; count < 17; count++) io.emit("large", MEBIBYTE);
  socket.leave("deck");
  assert.equal((await sync(link)).filter(([kind]) => kind === "emit").length, 16);
  assert.deepEqual((await numbered(link)).slice(-2), ["16 large", "17 leave"]);
  assert.match(warnings(), /^16 MiB of calls .* has a quorum.*$/);
  link.send(["settled", 0]);
  await sync(link);
  io.emit("again");
  assert.deepEqual(await numbered(link), ["18 again"]);
});

test("a stop after a lost link says that unsettled calls may be lost", async (t) => {
  const { io, breakLink, warnings } = await start(t);
  io.emit("unsettled");
  breakLink();
  await io.close();
  assert.match(warnings(), /may be lost, because this worker stops before the cluster has confirmed them/);
});
