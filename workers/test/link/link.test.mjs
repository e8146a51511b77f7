// How a Node.js worker moves, leaves and watches its link, and what it reports on it. The nodes are scripted.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { WebSocketServer } from "ws";
import { BacklogReports } from "../../node/lib/link/backlog-reports.js";
import { NOT_NEEDED } from "../../node/lib/link/dialer.js";
import { WebSocketClient } from "../../node/lib/link/websocket.js";
import { Cluster, path, until, within } from "../lib/cluster.mjs";
import { WELCOME as SCRIPTED_WELCOME, scriptedNode } from "../lib/scripted.mjs";
import { nextWarning } from "../lib/servers.mjs";

const CONNECTION = {
  url: "/socket.io/?EIO=4&transport=polling",
  headers: {},
  address: "127.0.0.1",
  secure: false,
  remote: false,
  protocol: 4,
};
const WELCOME = { max_data_bytes: 1000, link: "first" };

/** A connected socket that no handler has seen. */
const connect = (s) => ["connect", s, s, `s${s}`, "/", 1, {}, { ...CONNECTION, id: `c${s}` }, [], {}, {}];
const event = (s, ack, ...args) => ["event", s, args, 0, ack];

async function start(t, node, welcome, flotilla) {
  const io = new Server({ flotilla: { handover: "seamless", url: node.workersUrl, drainTimeout: 0, ...flotilla } });
  t.after(() => io.close());
  const [link] = await Promise.all([node.link({ ...WELCOME, ...welcome }), io.start()]);
  return { io, link };
}

async function admit(link, ...sockets) {
  for (const s of sockets) {
    link.send(connect(s));
    await link.take("accept");
  }
}

/** Resolves when the worker has handled all frames so far. */
async function sync(link) {
  link.send(["server_event", "/", ["$flotilla:probe"], 1]);
  await until("the probe's answer", () => link.frames.some(([kind]) => kind === "server_answer"));
  return link.frames.splice(0);
}

const isClosed = ({ ws }) => ws.readyState === ws.CLOSED;

test("a moved link keeps its sockets, running handlers and questions, and counts each frame once", async (t) => {
  const node = await scriptedNode(t);
  const { io, link } = await start(t, node);
  const seen = [];
  let answerLater;
  io.on("connection", (socket) => {
    seen.push(socket.id);
    socket.on("slow", (ack) => (answerLater = ack)).on("disconnect", (reason) => seen.push(`${socket.id}: ${reason}`));
  });
  await admit(link, 1, 2);
  link.send(event(1, 7, "slow"));
  const fetched = io.fetchSockets();
  const ask = (await link.take("fetch"))[4];
  await sync(link);

  link.send(["move", "a ticket"]);
  const next = await node.link({ ...WELCOME, link: "second", arrival: "a token" });
  const { checks_settings, ...hello } = link.hello;
  assert.deepEqual([checks_settings, next.hello], [true, { ...hello, ticket: "a ticket" }]);
  assert.deepEqual(await link.take("moved"), ["moved", "a token"]);
  link.send(["stopping"], ["moved"]);
  await until("the end of the first WebSocket", () => isClosed(link));
  assert.deepEqual(link.frames, []);

  next.send(["resumed", [2]], ["sockets", ask, [], true]);
  assert.deepEqual(await within("the sockets", fetched), []);
  answerLater("done");
  const frames = await sync(next);
  assert.ok(frames.some((frame) => String(frame) === "ack,1,done,0,7"));
  const done = frames.filter(([kind]) => kind === "done").reduce((sum, [, count]) => sum + count, 0);
  assert.deepEqual([done, next.isReleased, seen], [5, false, ["s1", "s2"]]);

  // Only the client of the new node is lost with this link.
  next.ws.terminate();
  assert.equal((await node.link()).hello.replaces, "second");
  assert.deepEqual(seen.slice(2).sort(), ["s1: handover", "s2: transport close"]);
});

test("a link stays if no node takes it, and ends if its first WebSocket breaks during a move", async (t) => {
  let isReady = true;
  const node = await scriptedNode(t, { verifyClient: (_request, decide) => decide(isReady, 503) });
  const { link } = await start(t, node);
  link.send(["move", "a ticket"]);
  const withoutArrival = await node.link();
  isReady = false;
  await until("the end of a link without an arrival", () => isClosed(withoutArrival));
  const [, token] = await link.take("moved");
  assert.equal(token, null);

  isReady = true;
  link.send(["move", "another ticket"]);
  const next = await node.link({ arrival: "a token" });
  await link.take("moved");
  link.ws.terminate();
  await until("the end of the second WebSocket", () => isClosed(next));
  assert.equal((await node.link()).hello.ticket, undefined);
});

test("a link does not move to a node with another placement", async (t) => {
  const node = await scriptedNode(t);
  const { link } = await start(t, node);
  link.send(["move", "a ticket"]);
  const other = await node.link({ arrival: "another placement", placement: "single" });
  await until("the end of that link", () => isClosed(other));
  assert.deepEqual(await link.take("moved"), ["moved", null]);
});

test("a worker gives a move up before its attempts at a silent address time out", async (t) => {
  let isSilent = false;
  const verifyClient = (_request, decide) => isSilent || decide(true);
  const { link } = await start(t, await scriptedNode(t, { verifyClient }));
  isSilent = true;
  const ends = t.mock.method(WebSocketClient.prototype, "fail");
  link.send(["move", "a ticket"]);
  assert.deepEqual(await link.take("moved"), ["moved", null]);
  assert.ok(ends.mock.calls.some(({ arguments: [failure] }) => failure === NOT_NEEDED));
});

test("a worker reads a frame that arrives together with the response to its handshake", async (t) => {
  const port = new WebSocketServer({ host: "127.0.0.1", port: 0 });
  t.after(() => port.close());
  await once(port, "listening");
  port.on("headers", (_headers, { socket }) => socket.cork());
  port.on("connection", (ws, { socket }) => {
    ws.send(JSON.stringify([0, ["welcome", SCRIPTED_WELCOME]]));
    socket.uncork();
    ws.on("message", (text) => /"drain"/.test(text) && ws.terminate());
  });
  const io = new Server({ flotilla: { url: `ws://127.0.0.1:${port.address().port}`, drainTimeout: 0 } });
  t.after(() => io.close());
  await within("the link", io.start());
});

test("a worker dials again while an attempt hangs, also with a single address", async (t) => {
  const open = new Set();
  const silent = createServer((socket) => open.add(socket.resume().on("close", () => open.delete(socket))));
  t.after(() => silent.close());
  await once(silent.listen(0, "127.0.0.1"), "listening");
  const io = new Server({ flotilla: { url: `ws://127.0.0.1:${silent.address().port}` } });
  t.after(() => io.close());
  io.start();
  await until("two attempts at once", () => open.size >= 2);
  await io.close();
  await until("the end of all attempts", () => open.size === 0);
});

test("a silent link stays while no node answers, and ends before its timeout when one does", async (t) => {
  let isReady = true;
  let refusals = 0;
  function verifyClient(_request, decide) {
    if (!isReady) refusals += 1;
    decide(isReady, 503);
  }
  const node = await scriptedNode(t, { verifyClient });
  const { link } = await start(t, node, { heartbeat_ms: 20, silence_ms: 40 });
  isReady = false;
  await until("two refused attempts", () => refusals >= 2);
  assert.ok(!isClosed(link));
  const warned = nextWarning(t, /it is silent, although a node answers/);
  isReady = true;
  assert.equal((await node.link()).hello.replaces, "first");
  await warned;
});

test("a worker that has lost its link while it was blocked says so", async (t) => {
  const node = await scriptedNode(t);
  const { link } = await start(t, node, { heartbeat_ms: 60_000, timeout_ms: 120_000 });
  const warned = nextWarning(t, /blocked for \d+(\.\d)? s, and the node waits for 120 s/);
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 130_000);
  link.ws.terminate();
  await warned;
});

test("a worker asks for a longer timeout only if the application has raised pingTimeout", async (t) => {
  for (const [options, expected] of [
    [{ pingTimeout: 120_000 }, 145_000],
    [{ pingTimeout: "60000", pingInterval: 1000.5 }, 61_000],
    [{ pingTimeout: Infinity }, 86_425_000],
    [{ pingTimeout: 20_000, pingInterval: 60_000 }, undefined],
    [{}, undefined],
  ]) {
    const node = await scriptedNode(t);
    const io = new Server({ ...options, flotilla: { url: node.workersUrl, drainTimeout: 0 } });
    const [link] = await Promise.all([node.link(WELCOME), io.start()]);
    await io.close();
    assert.equal(link.hello.timeout_ms, expected);
  }
});

test("a worker reports each event that no handler completes, and the application sees its own errors", async (t) => {
  const [cluster, node] = [new Cluster(), await scriptedNode(t)];
  t.after(() => cluster.stop());
  const worker = cluster.spawn(path("test/apps/failing.js"), [node]);
  const link = await node.link(WELCOME);
  assert.match(link.hello.package, /^node \d+\.\d+\.\d+$/);
  await admit(link, 1);
  const cases = [
    [1, "misspelt\ud800", "no_listener", "misspelt\ufffd", null],
    [1, "throw", "handler_failed", "throw", "thrown"],
    [1, "reject", "handler_failed", "reject", "rejected"],
    [9, "echo", "socket_ended", "echo", null],
    [1, "use"],
    [1, "forbidden", "rejected", "forbidden", "not allowed"],
    [1, 7, "no_listener", "7", null],
    [1, "throw", "handler_failed", "throw", "thrown"],
    [1, "listen to all"],
    [1, "misspelt"],
  ];
  for (const [s, name, ...report] of cases) {
    link.send(event(s, 0, name));
    if (report.length > 0) assert.deepEqual(await link.take("dropped"), ["dropped", s, ...report]);
    else assert.ok(!(await sync(link)).some(([kind]) => kind === "dropped"), name);
  }
  const errors = () => worker.output.match(/^(uncaught|unhandled|error): .*(?=\n)/gm) ?? [];
  await worker.until("four errors", () => errors().length === 4);
  assert.deepEqual(errors(), ["uncaught: thrown", "unhandled: rejected", "error: not allowed", "uncaught: thrown"]);
});

for (const [handover, welcome, closes] of [
  ["seamless", {}, [1]],
  ["seamless", { placement: "query" }, [1]],
  ["reconnect", {}, [1, 2, 3]],
]) {
  test(`${handover} with ${JSON.stringify(welcome)}: a stop reports the handlers that it cuts`, async (t) => {
    const { io, link } = await start(t, await scriptedNode(t), welcome, { handover });
    io.on("connection", (socket) => socket.on("endless", () => new Promise(() => {})).on("quick", (ack) => ack()));
    await admit(link, 1, 2, 3);
    link.send(event(1, 7, "endless"), event(2, 0, "endless"), event(3, 8, "quick"));
    await sync(link);
    const warned = nextWarning(t, /stopped with 2 running handlers.*FLOTILLA_WORKER_DRAIN_TIMEOUT, which is 0 ms/);
    await Promise.all([warned, io.close()]);
    await until("the end of the link", () => isClosed(link));
    const sent = (wanted) => link.frames.filter(([kind]) => kind === wanted).map((frame) => frame.slice(1));
    assert.deepEqual(
      sent("dropped"),
      [1, 2].map((s) => [s, "cut", "endless", null]),
    );
    assert.deepEqual(
      sent("close").sort(),
      closes.map((c) => [c, true]),
    );
  });
}

test("a worker reports the emits that wait in it, and those that it drops", async (t) => {
  const { io, link } = await start(t, await scriptedNode(t), { max_message_bytes: 6e6 });
  io.emit("too large", "x".repeat(6e6));
  assert.equal((await link.take("backlog"))[3], 1);
  const reports = t.mock.method(BacklogReports.prototype, "check");
  link.ws.pause();
  for (let count = 0; count < 3; count++) io.emit("large", "x".repeat(5e6));
  await until("more than a second of checks", () => reports.mock.callCount() > 6);
  link.ws.resume();
  const [, bytes] = await link.take("backlog");
  assert.ok(bytes > 1e6, String(bytes));
  await until("the end of the backlog", async () => (await link.take("backlog"))[1] === 0);
});

test("a worker warns once if the same bytes wait for many checks, but not if its emits flow", async (t) => {
  const warnings = t.mock.method(process, "emitWarning", () => {});
  const reports = new BacklogReports();
  const link = { isOpen: true, queuedBytes: 0, unsentBytes: 100_000, send() {} };
  const check = (newBytes, waitingBytes) => {
    for (let count = 0; count < 50; count++) {
      link.queuedBytes += newBytes;
      link.unsentBytes += waitingBytes;
      reports.check({ link, worker: { outbound: { dropped: 0 } }, url: new URL("ws://node:6001") });
    }
    return warnings.mock.calls.map((call) => call.arguments[0]);
  };
  assert.deepEqual(check(100_000, 0), []);
  assert.match(check(100_000, 80_000).join("\n"), /^Emits pile up in this worker: \d+ bytes wait for the node at.*$/);
});

test("long and short frames keep their order in one message, also if a long one is first or last", async (t) => {
  const { io, link } = await start(t, await scriptedNode(t));
  const messages = [];
  link.ws.on("message", (text) => messages.push(JSON.parse(text).filter((frame) => frame[0] === "emit")));
  const long = "⛵".repeat(3000);
  for (const texts of [[long], ["a", long, `${long}!`, "b"], [long, "c", long], ["d"]]) {
    for (const text of texts) io.emit("text", text);
    const emits = await until("the emits", () => messages.splice(0).find((frames) => frames.length > 0));
    const sent = emits.map((frame) => frame.find((field) => field?.[0] === "text")[1]);
    assert.deepEqual(sent, texts);
  }
});
