// A fault that passes fails no call of an application, and gives no client or worker a final answer.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { Fetches } from "../../node/lib/calls/fetches.js";
import { balancer } from "../lib/balancer.mjs";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { Cluster, path, startCluster, until, within } from "../lib/cluster.mjs";
import { WELCOME, scriptedNode } from "../lib/scripted.mjs";
import { serve } from "../lib/servers.mjs";
import { runJob } from "../python/push.mjs";
import { startServer } from "../python/servers.mjs";

const RECONNECTING = { reconnection: true, reconnectionDelay: 10, reconnectionDelayMax: 50 };
const row = (id) => ({ id, handshake: {}, rooms: [id], data: {} });
const ids = (sockets) => sockets.map(({ id }) => id);

async function scripted(t, ...frames) {
  const node = await scriptedNode(t);
  const io = new Server({ flotilla: { handover: "seamless", url: node.workersUrl, key: "key" } });
  t.after(() => io.close());
  const [link] = await Promise.all([node.link({}, ...frames), io.start()]);
  return { node, io, link };
}

async function answerInParts(link) {
  const first = (await link.take("fetch"))[4];
  link.send(["sockets_part", first, [row("old")]], ["sockets", first, [], false]);
  const second = (await link.take("fetch"))[4];
  link.send(...["ann", "bea"].map((id) => ["sockets_part", second, [row(id)]]), ["sockets", second, [row("cy")], true]);
}

function spawn(t, app, nodes, env) {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  return cluster.spawn(path(`test/apps/${app}`), nodes, env);
}

test("fetchSockets asks again after an incomplete answer and after a broken link, once for equal calls", async (t) => {
  const { node, io, link } = await scripted(t);
  const calls = Promise.all([io.in("deck").fetchSockets().then(ids), io.in("deck").allSockets()]);
  const asks = [(await link.take("fetch"))[4], (await link.take("fetch"))[4]];
  link.send(...asks.map((number) => ["sockets", number, [row("partial")], false]));
  await link.take("fetch");
  link.ws.terminate();
  const second = await node.link();
  const [, , rooms, , number] = await second.take("fetch");
  second.send(["sockets", number, [row("ann")], true]);
  assert.deepEqual([rooms, await within("the calls", calls)], [["deck"], [["ann"], new Set(["ann"])]]);
});

test("fetchSockets joins the parts of a result, and discards those of an incomplete one", async (t) => {
  const { io, link } = await scripted(t);
  assert.equal(link.hello.sockets_parts, true);
  const call = io.fetchSockets();
  await answerInParts(link);
  assert.deepEqual(ids(await within("the call", call)), ["ann", "bea", "cy"]);
});

test("fetchSockets ends at the application's timeout, at a lasting cause, and when the server closes", async (t) => {
  const { io } = await scripted(t);
  await assert.rejects(io.timeout(20).fetchSockets(), /not all nodes have answered/);
  await assert.rejects(io.in("x".repeat(WELCOME.max_message_bytes)).fetchSockets(), /max_message_bytes/);
  const calls = Promise.all([io.fetchSockets(), io.serverSideEmitWithAck("count")]);
  await within("the close", io.close());
  assert.deepEqual(await within("the calls", calls), [[], []]);
});

test("the number of waiting calls of fetchSockets is limited", async () => {
  const fetches = new Fetches({ isStarted: true });
  for (let i = 0; i < 100_000; i++) fetches.fetch("target");
  await assert.rejects(fetches.fetch("target"), { code: "TooManyAsks" });
  fetches.end();
});

test("serverSideEmitWithAck rejects only if a worker within reach gives no answer, and is not repeated", async (t) => {
  const { node, io, link } = await scripted(t, ["workers", 3]);
  link.send(["server_event", "/", ["$flotilla:probe"], 9]);
  assert.deepEqual(await link.take("server_answer"), ["server_answer", 9, [true]]);

  const answer = (number, value) => ["answer", number, [value], 0];
  const [unanswered, unreachable] = [io.serverSideEmitWithAck("a"), io.serverSideEmitWithAck("b")];
  const asks = [];
  while (asks.length < 4) asks.push((await link.take("server_emit")).at(-1));
  const [a, b, probeOfA] = asks;
  link.send(answer(probeOfA, true), answer(probeOfA, true), ["answered", probeOfA, true]);
  link.send(answer(a, 1), ["answered", a, false], answer(b, 2), ["answered", b, false]);
  await assert.rejects(unanswered, { responses: [1] });
  assert.deepEqual(await unreachable, [2]);
  assert.equal((await unreachable).partial, true);

  const broken = [io.serverSideEmitWithAck("c"), new Promise((resolve) => io.serverSideEmit("d", resolve))];
  await link.take("server_emit");
  link.ws.terminate();
  assert.deepEqual(await broken[0], []);
  assert.match((await broken[1]).message, /not all workers have answered/);
  const later = io.serverSideEmitWithAck("e");
  const second = await node.link();
  const [, , args, number] = await second.take("server_emit");
  second.send(answer(number, 5), ["answered", number, true]);
  assert.deepEqual([args, await later, (await later).partial], [["e"], [5], undefined]);
});

const CONNECTION = {
  id: "c",
  url: "/socket.io/?EIO=4&transport=polling",
  headers: {},
  address: "127.0.0.1",
  port: 0,
  secure: false,
  remote: false,
  protocol: 4,
};
const connectFrame = (stage) => ["connect", 1, 1, "ann", "/", stage, {}, CONNECTION, [], {}, {}];

test("an event for a socket whose engine middleware hangs closes the connection, not the process", async (t) => {
  const { io, link } = await scripted(t);
  io.engine.use(() => {});
  link.send(connectFrame(2), ["event", 1, ["say"], 0, 1]);
  await link.take("close");
});

test("fetch_sockets outlasts a silent node and an incomplete answer, and emits wait for the next link", async (t) => {
  const node = await scriptedNode(t);
  const worker = spawn(t, "counter.py", [node], { FLOTILLA_WORKER_DRAIN_TIMEOUT: "0" });
  // All frames come with the welcome, so this link does not depend on the speed of the test.
  await node.link({ heartbeat_ms: 100, timeout_ms: 1000 }, connectFrame(1), ["event", 1, ["list users"], 0, 0]);
  await worker.until("the end of the link", () => worker.output.includes("silent for 1000 ms"));

  const second = await node.link();
  assert.deepEqual((await second.take("emit"))[4], ["left", "transport close"]);
  await answerInParts(second);
  assert.deepEqual((await second.take("emit"))[4], ["users", ["ann", "bea", "cy"]]);

  second.send(connectFrame(0), ["event", 1, ["list users"], 0, 0]);
  await second.take("fetch");
  assert.equal(await worker.stop("SIGTERM"), 0);
  assert.doesNotMatch(worker.output, /Traceback/);
});

test("a handler of python-socketio keeps its session when the link breaks", async (t) => {
  const node = await scriptedNode(t);
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const [link] = await Promise.all([node.link({}, connectFrame(0)), startServer(cluster, "aiohttp", [node])]);
  await link.take("accept");
  link.send(["connected", 1], ["event", 1, ["outlast the link"], 0, 0]);
  await until("the handler", () => JSON.stringify(link.frames).includes("waiting"));
  link.ws.terminate();
  const { frames } = await node.link();
  await until("the handler's emit", () => frames.some((frame) => String(frame[4]) === "outlasted,0"));
});

for (const app of ["counter.js", "counter.py"]) {
  test(`${app}: a worker starts although one of its nodes refuses the key`, async (t) => {
    let refusals = 0;
    const lagging = await scriptedNode(t, { verifyClient: () => ++refusals < 0 });
    const starting = await scriptedNode(t, { verifyClient: (_request, decide) => decide(refusals > 1, 503) });
    const worker = spawn(t, app, [lagging, starting]);
    await starting.link();
    await worker.until("a linked worker", () => /^ready$/m.test(worker.output));
    assert.match(worker.output, /refused the key/);
  });
}

test("fetchSockets gives the remaining sockets when the worker's node is killed", async (t) => {
  const cluster = await startCluster(t, 3, { "cluster.lease": "4s" });
  const [first, second, killed] = cluster.nodes;
  await cluster.worker("counter.js", [first]);
  const [staying] = await Promise.all([connect(t, second.url), connect(t, killed.url)]);

  let isAlive = true;
  const io = await serve(t, cluster, {
    flotilla: { url: (await balancer(t, () => (isAlive ? killed : second))).workersUrl },
  });
  killed.child.kill("SIGSTOP");
  const sockets = io.fetchSockets();
  isAlive = false;
  await killed.stop("SIGKILL");
  assert.deepEqual(ids(await within("the sockets", sockets)), [staying.id]);
});

test("a client gets connect_error while a middleware of the engine fails, and connects afterwards", async (t) => {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  const io = new Server({ flotilla: { handover: "seamless", url: node.workersUrl, key: cluster.key } });
  t.after(() => io.close());
  let fault;
  let runs = 0;
  io.engine.use((_request, response, proceed) => (runs++, fault ? fault(response, proceed) : proceed()));
  await io.start();
  await connect(t, node.url);
  assert.equal(runs, 1);
  for (const [transport, fail] of [
    ["websocket", (_response, proceed) => proceed(new Error("the store is down"))],
    ["polling", (response) => response.writeHead(503).end()],
  ]) {
    fault = fail;
    const client = open(t, node.url, { ...RECONNECTING, transports: [transport] });
    await next(client, "connect_error");
    fault = undefined;
    await next(client, "connect");
  }
});

test("Python tells a failed login from a failed server", async (t) => {
  const code = `import runpy; runpy.run_path(${JSON.stringify(path("test/python/failures.py"))})`;
  assert.deepEqual(await runJob(t, code), [0, ""]);
});

test("Python workers let a client return after a failure that can pass, and refuse it after a lasting one", async (t) => {
  const cluster = await startCluster(t, 1);
  const [{ url }] = cluster.nodes;
  /** The client's first attempt meets a database that is down. */
  const returns = async (options) => {
    const client = open(t, url, { ...RECONNECTING, ...options });
    const events = [];
    client.on("connect", () => events.push("connect")).on("connect_error", ({ message }) => events.push(message));
    await next(client.io, "close");
    client.auth = {};
    await next(client, "connect");
    // The last poll of a client that should come back fails.
    assert.deepEqual(events, options.transports[0] === "polling" ? ["xhr poll error", "connect"] : ["connect"]);
    client.close();
  };
  const check = async () => {
    for (const transport of ["websocket", "polling"])
      await returns({ auth: { database: "down" }, transports: [transport] });
    await assert.rejects(connect(t, url, { auth: { database: "misused" } }), { message: "Internal error" });
  };
  const server = await startServer(cluster, "fastapi");
  await check();
  const early = open(t, url, { ...RECONNECTING, query: { database: "down" }, transports: ["polling"] });
  assert.equal((await next(early, "connect_error")).description, 503);
  delete early.io.opts.query.database;
  await next(early, "connect");
  early.close();
  await server.stop("SIGTERM");

  const first = await cluster.worker("counter.py");
  await check();
  const tokens = ["old"];
  const client = await connect(t, url, { ...RECONNECTING, auth: (give) => give({ token: tokens.pop() ?? "new" }) });
  const second = await cluster.worker("counter.py", undefined, { EXPIRED_TOKEN: "old" });
  await Promise.all([next(client, "connect"), first.stop("SIGTERM")]);
  assert.equal(await ask(client, "enter"), second.pid);
});

test("Python forgets the old connection of a socket that recovers during its disconnect handler", async (t) => {
  const [cluster, node] = [new Cluster(), await scriptedNode(t)];
  t.after(() => cluster.stop());
  cluster.spawn(path("test/apps/slow_disconnect.py"), [node]);
  const frame = (number, id) => ["connect", number, number, "ann", "/", 1, {}, { ...CONNECTION, id }, [id], {}, {}];
  const link = await node.link({}, frame(1, "old"));
  await link.take("accept");
  link.send(["disconnected", 1, "transport close"], frame(2, "new"));
  await link.take("accept");
  link.send(["event", 2, ["state"], 0, 1]);
  assert.deepEqual((await link.take("ack"))[2], [{ rooms: ["ann", "new"], connections: ["new"] }]);
});
