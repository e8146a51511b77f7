// A Node.js worker with more events than it can handle. The node is scripted, and handlers only advance the clock.

import assert from "node:assert/strict";
import { test } from "node:test";
import { WebSocketClient } from "../../node/lib/link/websocket.js";
import { until } from "../lib/cluster.mjs";
import { admit, connectFrame, requestFrame, scriptedServer, sync } from "../lib/scripted-server.mjs";

const events = (count) => Array.from({ length: count }, (_, index) => ["event", 1, ["work"], 0, index + 1]);
const acks = (frames) => frames.filter(([kind]) => kind === "ack").length;

/** Each call of `work` takes a second, and adds to `runs` how many messages and pongs have left before it. */
async function busyServer(t, flotilla) {
  const server = await scriptedServer(t, { timeout_ms: 1e9 }, { flotilla });
  const socket = await admit(server.io, server.link, 1);
  await sync(server.link);
  const runs = [];
  const now = performance.now.bind(performance);
  performance.now = () => now() + 1000 * runs.length;
  t.after(() => delete performance.now);
  const messages = t.mock.method(WebSocketClient.prototype, "send").mock;
  const pongs = t.mock.method(WebSocketClient.prototype, "pong").mock;
  return { ...server, socket, runs, messages, work: () => runs.push(messages.callCount() + pongs.callCount()) };
}

test("each slow handler's effects leave with its done, before the next handler runs", async (t) => {
  const { link, socket, runs, messages, work } = await busyServer(t);
  socket.on("work", (ack) => (work(), ack(), socket.emit("after")));
  link.send(...events(3));
  await until("all acks", () => acks(link.frames) === 3);
  assert.deepEqual(runs, [0, 1, 2]);
  for (const call of messages.calls) assert.match(call.arguments[0], /"ack".*"after".*\["done",1\]\]$/);
});

for (const [name, handler] of Object.entries({
  "acks after one promise": async ({ work }, ready, ack) => (await ready, work(), ack()),
  "emits in callbacks": ({ work, socket }) => setImmediate(() => (work(), socket.emit("result"))),
  "handlers without effects": async ({ work }) => (await new Promise(setImmediate), work()),
})) {
  test(`handlers that continue in one turn show their progress: ${name}`, async (t) => {
    const server = await busyServer(t);
    const ready = new Promise((resolve) => server.socket.on("go", () => setImmediate(resolve)));
    server.socket.on("work", (ack) => handler(server, ready, ack));
    server.link.send(...events(10), ["event", 1, ["go"], 0, 0]);
    await until("all handlers", () => server.runs.length === 10);
    assert.ok(new Set(server.runs).size >= 5, String(server.runs));
  });
}

test("a loop that emits and does not return shows no progress", async (t) => {
  const { socket, runs, work } = await busyServer(t);
  while (work() < 3) socket.emit("again");
  assert.deepEqual(runs, [0, 0, 0]);
});

for (const handover of ["seamless", "reconnect"]) {
  test(`${handover}: a worker that stops answers its backlog first, however long that takes`, async (t) => {
    const { io, link, socket, work } = await busyServer(t, { handover });
    let ranAfterRelease = false;
    socket.on("work", (ack) => (work(), ack(), (ranAfterRelease ||= link.isReleased)));
    socket.once("work", () => void io.close());
    link.send(...events(200));
    await until("the release", () => link.isReleased);
    assert.deepEqual([acks(link.frames), ranAfterRelease], [200, false]);
    const kinds = link.frames.map(([kind]) => kind);
    assert.ok(!kinds.slice(0, kinds.lastIndexOf("ack")).includes("close"));
  });
}

test("a standby's question overtakes a backlog, and counts once", async (t) => {
  const { link, socket, work } = await busyServer(t);
  socket.on("work", (ack) => (work(), ack()));
  link.send(...events(5), ["server_event", "/", ["$flotilla:active"], 1]);
  await until("six frames", () => link.frames.reduce((sum, [kind, n]) => sum + (kind === "done" ? n : 0), 0) === 6);
  const kinds = link.frames.map(([kind]) => kind).filter((kind) => kind !== "done");
  assert.deepEqual(kinds, ["ack", "server_answer", "ack", "ack", "ack", "ack"]);
});

test("handshakes overtake a backlog, and are done in order", async (t) => {
  const { io, link, socket, runs, work } = await busyServer(t);
  const runsAtHandshakes = [];
  io.engine.use((request, response, proceed) => (runsAtHandshakes.push(runs.length), proceed()));
  socket.on("work", (ack) => (work(), ack()));
  link.send(...events(200), requestFrame(1), requestFrame(2));
  const done = (frames) => frames.reduce((sum, [kind, count]) => sum + (kind === "done" ? count : 0), 0);
  const verdicts = () => link.frames.filter(([kind]) => kind === "verdict").map(([, question]) => question);
  await until("all frames", () => done(link.frames) === 202 && verdicts().length === 2);
  assert.deepEqual(verdicts(), [1, 2]);
  assert.equal(runsAtHandshakes.length, 2);
  assert.ok(Math.max(...runsAtHandshakes) < 20, String(runsAtHandshakes));
  const lastAck = link.frames.findLastIndex(([kind]) => kind === "ack");
  const early = link.frames.slice(0, lastAck);
  assert.equal(done(early), acks(early));
});

test("a handshake waits for the frame that makes a standby active", async (t) => {
  const { io, link } = await scriptedServer(t, { placement: "single" });
  const order = [];
  io.engine.use((request, response, proceed) => (order.push(request.url.endsWith("&new")), proceed()));
  const now = performance.now.bind(performance);
  t.after(() => delete performance.now);
  io.on("work", () => (performance.now = () => now() + 1000));
  const request = requestFrame(1, { url: "/socket.io/?EIO=4&transport=websocket&new" });
  link.send(["lease", 1e9, false], ["server_event", "/", ["work"], 0], connectFrame(1), request);
  await link.take("verdict");
  assert.deepEqual(order, [false, true]);
});

test("slow handshakes do not stop a backlog", async (t) => {
  const { io, link, socket, work } = await busyServer(t);
  const order = [];
  io.engine.use((request, response, proceed) => (work(), order.push("handshake"), proceed()));
  socket.on("work", () => (work(), order.push("event")));
  link.send(...events(50), ...Array.from({ length: 5 }, (_, index) => requestFrame(index + 1)));
  await until("all handlers", () => order.length === 55);
  assert.ok(!order.join().includes("handshake,handshake"), order.join());
  assert.equal(order.at(-1), "event");
});

test("with the handover reconnect, the client of a lost worker is closed ahead of a backlog", async (t) => {
  const { link, socket, work } = await busyServer(t, { handover: "reconnect" });
  socket.on("work", (ack) => (work(), ack()));
  link.send(...events(5), connectFrame(2, { stage: 2 }));
  await link.take("close");
  assert.equal(acks(await sync(link)), 4);
});

test("the backlog of a lost link is left to the next worker", async (t) => {
  const { link, relink, socket, runs, work } = await busyServer(t);
  socket.on("work", () => (work(), socket.conn.link.fail({ reason: "it was reset" })));
  link.send(...events(5));
  await relink();
  assert.equal(runs.length, 1);
});

test("the backlog of the lost node's own client is skipped, and a warning counts its events", async (t) => {
  const { link, relink, socket, runs, work } = await busyServer(t);
  const warnings = t.mock.method(process, "emitWarning", () => {}).mock;
  socket.on("work", () => (work(), socket.conn.link.fail({ reason: "it was reset" })));
  link.send(["resumed", [1]], ...events(5));
  await relink();
  const counts = warnings.calls.flatMap((call) => /before (\d+) client events/.exec(call.arguments[0])?.[1] ?? []);
  assert.deepEqual([runs.length, counts, socket.connected], [1, ["4"], false]);
});

test("the backlog of the node's own client ends with the lease", async (t) => {
  const { link, relink, socket, runs, work } = await busyServer(t);
  socket.on("work", work);
  link.send(["resumed", [1]], ["lease", 1, true], ...events(2000));
  await relink();
  assert.ok(runs.length < 2000);
});

for (const [handover, client, expected] of [
  ["seamless", "another node's", 0],
  ["seamless", "the node's own", 0],
  ["reconnect", "another node's", 4],
]) {
  test(`${handover}: ${expected} of 4 handlers for ${client} client run if their frames come with a close`, async (t) => {
    const { io, link, relink, socket } = await busyServer(t, { handover });
    // On a busy machine, the slice could end between two events.
    const now = performance.now();
    performance.now = () => now;
    socket.on("work", () => io.emit("result"));
    socket.on("disconnect", (reason) => reason === "ping timeout" && io.emit("left"));
    const notice = t.mock.fn();
    io.on("notice", notice);
    const resumed = client === "the node's own" ? [["resumed", [1]]] : [];
    link.ws._socket.cork();
    link.send(...resumed, ...events(3), ["disconnected", 1, "ping timeout"], ["server_event", "/", ["notice"], 0]);
    link.ws.close(1013, "the node was declared dead");
    link.ws._socket.uncork();
    const frames = await sync(await relink());
    assert.equal(frames.filter(([kind]) => kind === "emit").length, expected);
    assert.equal(notice.mock.callCount(), 1);
  });
}
