// What a process can still do between its handover and its exit.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "../lib/clients.mjs";
import { Cluster, path, startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";
import { admit, connectFrame, scriptedServer, sync } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const MOVED = { NODE_OPTIONS: `--require "${path("node/register.js")}"`, FLOTILLA_HANDOVER: "seamless" };
const STREAM = ["event", 1, ["stream"], 0, 0];

/** The worker has taken one socket over. */
async function start(t, app, welcome, env) {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const node = await scriptedNode(t);
  const worker = cluster.spawn(path(`test/apps/${app}`), [node], { ...MOVED, ...env });
  const link = await node.link({ max_data_bytes: 1000, ...welcome }, connectFrame(1, { stage: 2 }));
  const kinds = () => link.frames.map(([kind]) => kind).filter((kind) => kind !== "done");
  await worker.until("a verdict", () => kinds().includes("accept"));
  return { worker, link, kinds };
}

test("calls after the handover arrive however the process ends, and spare its own client", async (t) => {
  const cluster = await startCluster(t, 1);
  let client;
  for (const [ENDING, exit] of Object.entries({ itself: 0, exit: 0, kill: "SIGTERM" })) {
    const worker = cluster.spawn(path("test/apps/stopping.js"), cluster.nodes, { ...MOVED, ENDING });
    await untilWorkers(cluster.nodes, 1);
    client ??= await connect(t, cluster.nodes[0].url);
    const news = [];
    client.off("news").on("news", (text) => news.push(text));
    assert.equal(await worker.stop("SIGTERM"), exit, worker.output);
    await until(
      "the last emit",
      () => news.includes("last"),
      () => worker.output,
    );
    assert.deepEqual([news, client.connected], [["own", "last"], true]);
    assert.match(worker.output, /^fetched 1$/m);
    await untilWorkers(cluster.nodes, 0);
  }
});

test("with placement, such calls reach nobody, and cause one warning", async (t) => {
  const { worker, kinds } = await start(t, "stopping.js", { placement: "query" }, { ENDING: "exit" });
  assert.equal(await worker.stop("SIGTERM"), 0);
  assert.deepEqual(kinds(), ["accept"]);
  assert.equal(worker.output.match(/Warning/g).length, 1, worker.output);
  assert.match(worker.output, /reaches nobody.*placement.*emitter/);
});

const LOCAL_NOTICE = /Flotilla: .*disconnectSockets\(\) without a room or a filter reaches only its own/g;

test("shutdown code that disconnects all sockets spares the clients of the next worker", async (t) => {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  const stopping = cluster.spawn(path("test/apps/disconnects-all.js"), [node], MOVED);
  await untilWorkers([node], 1);
  const handedOver = await connect(t, node.url);
  cluster.spawn(path("test/apps/disconnects-all.js"), [node], MOVED);
  await untilWorkers([node], 2);
  const clients = [handedOver, await connect(t, node.url)];
  const outcomes = clients.map(
    (client) => new Promise((resolve) => client.once("news", resolve).once("disconnect", resolve)),
  );
  assert.equal(await stopping.stop("SIGTERM"), 0, stopping.output);
  assert.deepEqual(await within("the last emit", Promise.all(outcomes)), ["last", "last"]);
  assert.equal(stopping.output.match(LOCAL_NOTICE).length, 1, stopping.output);
});

test("io.local spares released sockets, but a running handler can still ban its client", async (t) => {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  const env = { ...MOVED, FLOTILLA_WORKER_DRAIN_TIMEOUT: "600000" };
  const stopping = cluster.spawn(path("test/apps/disconnects-local.js"), [node], env);
  await untilWorkers([node], 1);
  const honest = await connect(t, node.url);
  const cheater = await connect(t, node.url);
  const next = cluster.spawn(path("test/apps/disconnects-local.js"), [node], env);
  await untilWorkers([node], 2);
  await within("the start of the handler", cheater.emitWithAck("cheat"));
  stopping.child.kill("SIGTERM");
  await until("the handover", async () => (await honest.emitWithAck("pid")) === next.child.pid);
  const outcomes = [
    new Promise((resolve) => honest.once("news", resolve).once("disconnect", resolve)),
    new Promise((resolve) => cheater.once("disconnect", resolve)),
  ];
  stopping.child.kill("SIGUSR2");
  assert.deepEqual(await within("the last calls", Promise.all(outcomes)), ["last", "io server disconnect"]);
});

test("Python's disconnect spares released sockets, but a running handler can still ban its client", async (t) => {
  const env = { FLOTILLA_WORKER_DRAIN_TIMEOUT: "600000" };
  const { worker, link, kinds } = await start(t, "disconnects_local.py", {}, env);
  link.send(connectFrame(2), ["event", 2, ["cheat"], 0, 0]);
  await link.take("emit");
  worker.child.kill("SIGTERM");
  await worker.until("the release", () => link.isReleased);
  worker.child.kill("SIGUSR2");
  await worker.until("the last emit", () => kinds().includes("emit"));
  assert.deepEqual(
    link.frames.filter(([kind]) => kind.includes("disconnect")),
    [["disconnect", 2, false]],
  );
  await worker.until("the warning", () => worker.output.includes("has handed over"));
});

test("between the signal and the handover, such a disconnect ends the worker's own sockets", async (t) => {
  const env = { NODE_OPTIONS: "", PACKAGE: "@flotilla/socket.io" };
  const { worker, link, kinds } = await start(t, "disconnects-all.js", {}, env);
  assert.equal(await worker.stop("SIGTERM"), 0, worker.output);
  await link.take("accept");
  await until("the last emit", () => kinds().includes("emit"));
  assert.deepEqual(kinds(), ["disconnect", "emit"]);
  assert.equal(worker.output.match(LOCAL_NOTICE).length, 1, worker.output);
});

test("while a closed server finishes a handler, only a disconnect with a room or a filter is sent", async (t) => {
  const stderr = t.mock.method(process.stderr, "write").mock;
  const { io, link } = await scriptedServer(t, {}, { flotilla: { drainTimeout: 600_000 } });
  const socket = await admit(io, link, 1);
  let finish;
  socket.on("work", () => new Promise((resolve) => (finish = resolve)));
  link.send(["event", 1, ["work"], 0, 0]);
  await sync(link);
  const closed = io.close();
  await until("the release", () => link.isReleased);
  io.local.disconnectSockets();
  assert.equal(stderr.calls.filter((call) => String(call.arguments[0]).match(LOCAL_NOTICE)).length, 0);
  io.disconnectSockets();
  io.except("admins").disconnectSockets();
  io.in("banned").disconnectSockets();
  io.session({ user: 7 }).disconnectSockets();
  const frames = await sync(link);
  finish();
  await closed;
  assert.deepEqual(frames, [
    ["sockets_disconnect", "/", ["banned"], [], false],
    ["where", { user: 7 }, "sockets_disconnect", "/", [], [], false],
  ]);
  assert.equal(stderr.calls.filter((call) => String(call.arguments[0]).match(LOCAL_NOTICE)).length, 1);
});

test("a node that stops ends the last link and its open question", async (t) => {
  const { worker, link } = await start(t, "stopping.js", {});
  const stopped = worker.stop("SIGTERM");
  await link.take("fetch");
  link.send(["stopping"]);
  assert.equal(await stopped, 0);
  assert.match(worker.output, /because its connection to the node has closed/);
  assert.match(worker.output, /^fetched 0$/m);
});

test("an exit while a timer emits causes no warning", async (t) => {
  const { worker, link } = await start(t, "stopping.js", {}, { ENDING: "cut" });
  link.send(STREAM);
  for (let count = 0; count < 5; count++) await link.take("send");
  await worker.stop("SIGTERM");
  assert.doesNotMatch(worker.output, /Warning/);
});

test("NestJS: a second run includes handleConnection, and so does a recovery", async (t) => {
  const { worker, link, kinds } = await start(t, "nest/streams.js", {});
  assert.deepEqual(kinds(), ["send", "accept"]);
  link.frames.length = 0;
  link.send(connectFrame(2, { stage: 2, auth: { pid: "p2" } }));
  await worker.until("a verdict", () => kinds().includes("accept"));
  assert.deepEqual(
    kinds().filter((kind) => kind !== "data"),
    ["join", "send", "accept"],
  );
});

test("NestJS: an Observable delays only the exit", async (t) => {
  const env = { FLOTILLA_WORKER_DRAIN_TIMEOUT: "600000" };
  const { worker, link } = await start(t, "nest/streams.js", {}, env);
  link.send(STREAM);
  await sync(link);
  worker.child.kill("SIGTERM");
  await worker.until("the release and the hooks", () => link.isReleased && worker.output.includes("shut down"));
  worker.child.kill("SIGUSR2");
  assert.deepEqual((await link.take("send"))[2], ["value", 1]);
  assert.equal(await within("the exit", worker.ended), "SIGTERM");
  assert.doesNotMatch(worker.output, /FlotillaWarning/);
});

test("NestJS: an Observable that outlasts the drain timeout warns", async (t) => {
  const { worker, link } = await start(t, "nest/streams.js", {}, { FLOTILLA_WORKER_DRAIN_TIMEOUT: "100" });
  link.send(STREAM);
  await sync(link);
  assert.equal(await worker.stop("SIGTERM"), "SIGTERM");
  assert.match(worker.output, /has interrupted a NestJS Observable/);
});
