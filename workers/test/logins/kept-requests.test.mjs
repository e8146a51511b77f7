// Handlers see the request that the application has admitted, because the worker that ran its checks gets the connection.
// Any other worker runs the checks again. If they refuse, the client repeats its handshake.

import assert from "node:assert/strict";
import { test } from "node:test";
import { KeptRequests } from "../../node/lib/handshakes/kept-requests.js";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { PASSES_HANDSHAKES, startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { untilConnected } from "../lib/connect.mjs";
import { printedWarnings } from "../lib/printed-warnings.mjs";
import { rawClient } from "../lib/raw-client.mjs";
import { rawWorker } from "../lib/raw-worker.mjs";
import { connectFrame, scriptedServer, sync, verdictOf } from "../lib/scripted-server.mjs";
import { serve } from "../lib/servers.mjs";
import { slowClient } from "../lib/slow-client.mjs";

const RECONNECTING = { reconnection: true, reconnectionDelay: 10, reconnectionDelayMax: 50 };

/** `beforeVerdict` can delay the check. */
async function serveLogins(t, cluster, node, beforeVerdict, flotilla) {
  async function allowRequest(request, decide) {
    await beforeVerdict?.();
    request.user = { name: () => request._query.user };
    decide(null, true);
  }
  const io = await serve(t, cluster, { node, allowRequest, flotilla });
  io.on("connection", (socket) => socket.on("who", (ack) => ack(socket.request.user?.name())));
  return io;
}

/** Resolves to the socket of a handshake whose request the worker keeps. */
async function keptSocket({ io, link }) {
  const verdict = await verdictOf(link, { url: "/socket.io/?EIO=4&transport=websocket&user=ann" });
  assert.equal(verdict.keeps_request, true);
  const frame = connectFrame(1);
  frame[7].request_id = "r1";
  link.send(frame);
  return next(io, "connection");
}

test("a burst of slow checks spreads over the workers, and each check runs once", async (t) => {
  const cluster = await startCluster(t, 3);
  const users = Array.from({ length: 30 }, (_, index) => `user${index}`);
  let checks = 0;
  const allChecks = () => {
    checks += 1;
    return until("all checks", () => checks >= users.length);
  };
  const [first, ...others] = cluster.nodes;
  const workers = await Promise.all(others.map((node) => serveLogins(t, cluster, node, allChecks)));
  await untilWorkers(cluster.nodes, 2);
  const names = users.map(async (user, index) => {
    const transports = [index % 2 ? "polling" : "websocket"];
    return ask(await connect(t, first.url, { query: { user }, transports }), "who");
  });
  assert.deepEqual(await Promise.all(names), users);
  assert.deepEqual([checks, ...workers.map((io) => io.engine.clientsCount)], [30, 15, 15]);
});

test("a worker whose middleware refuses everybody gets few clients, and the others keep their values", async (t) => {
  const cluster = await startCluster(t, 1);
  await serveLogins(t, cluster);
  (await serveLogins(t, cluster)).use((_socket, proceed) => proceed(new Error("no database")));
  const names = [];
  for (let count = 0; count < 20; count += 1) {
    const client = await connect(t, cluster.nodes[0].url, { query: { user: "ann" } }).catch(() => undefined);
    if (client) names.push(await ask(client, "who"));
  }
  assert.ok(names.length >= 14, `${names.length} clients were served`);
  assert.deepEqual(new Set(names), new Set(["ann"]));
});

for (const transport of ["websocket", "polling"]) {
  test(`the next worker runs the check again if the checking worker has left, by ${transport}`, async (t) => {
    const cluster = await startCluster(t, 1);
    const first = await serveLogins(t, cluster);
    const { client, proceed } = await slowClient(t, cluster.nodes[0].url, {
      query: { user: "ann" },
      transports: [transport],
    });
    let checks = 0;
    const second = await serveLogins(t, cluster, undefined, () => (checks += 1));
    const users = [];
    second.use((socket, admit) => admit(void users.push(socket.request.user?.name())));
    await first.close();
    proceed();
    assert.equal(await ask(await untilConnected(client), "who"), "ann");
    assert.deepEqual([users, checks], [["ann"], 1]);
  });
}

test("with placement by key, and after a seamless handover, the serving worker has the values", async (t) => {
  const cluster = await startCluster(t, 1, { "gateway.placement": "query:doc" });
  const serveAs = (name) => serveLogins(t, cluster, undefined, undefined, { name, handover: "seamless" });
  const workers = await Promise.all(["one", "two"].map(serveAs));
  const users = ["ann", "bob", "eve", "joe"];
  const clients = await Promise.all(users.map((user) => connect(t, cluster.nodes[0].url, { query: { user, doc: 7 } })));
  const names = () => Promise.all(clients.map((client) => ask(client, "who")));
  assert.deepEqual(await names(), users);
  await workers.find((io) => io.engine.clientsCount > 0).close();
  assert.deepEqual(await names(), users);
});

test("a connection closes before the middleware of Socket.IO if the second check refuses", async (t) => {
  const warnings = printedWarnings(t);
  for (const [handover, socket, placement, details] of [
    ["seamless", { stage: 0 }],
    ["seamless", { stage: 2, check: "optional" }],
    ["seamless", { stage: 1 }],
    ["seamless", { stage: 2 }, "query"],
    ["reconnect", { stage: 1 }],
    ["reconnect", { stage: 0 }, "single"],
    ["reconnect", { stage: 0 }, null, { request_id: undefined }],
    ["reconnect", { stage: 0 }, "query"],
  ]) {
    assert.deepEqual(warnings, []);
    const allowRequest = (_request, decide) => decide("the ticket is used up", false);
    const { io, link } = await scriptedServer(t, { placement }, { allowRequest, flotilla: { handover } });
    const middleware = t.mock.fn((_socket, proceed) => proceed());
    io.use(middleware);
    const frame = connectFrame(1, socket);
    Object.assign(frame[7], { request_id: "r1" }, details);
    link.send(frame);
    const [kind] = await until("a verdict", () => link.frames.find(([kind]) => ["accept", "close"].includes(kind)));
    const message = JSON.stringify([handover, socket, placement, details]);
    assert.deepEqual([kind, middleware.mock.callCount()], ["close", 0], message);
    link.send(["closed", 1, "transport close"]);
    await io.close();
  }
  assert.match(String(warnings), /has refused it in the worker that serves it/);
});

test("all namespaces of a connection share one check, which the engine's middleware does not see", async (t) => {
  let checks = 0;
  const allowRequest = (request, decide) => decide(null, Boolean((request.check = ++checks)));
  const server = await scriptedServer(t, {}, { allowRequest });
  const { io, link } = server;
  const send = (s, options) => {
    const frame = connectFrame(s, options);
    frame[7].request_id = `r${options.c}`;
    link.send(frame);
  };
  const seenByEngine = [];
  io.engine.use((request, _response, proceed) => proceed(void seenByEngine.push(request.check)));
  const seen = [];
  io.of("/later").use((socket, admit) => admit(void seen.push(socket.request.check)));
  await keptSocket(server);
  link.send(["disconnected", 1, "client namespace disconnect"]);
  send(2, { c: 1, stage: 0, namespace: "/later" });
  send(3, { c: 3, stage: 2 });
  send(4, { c: 3, stage: 0, namespace: "/later" });
  await until("both sockets", () => seen.length === 2);
  assert.deepEqual(seen, [1, 2]);
  assert.deepEqual(seenByEngine, [undefined, undefined]);
  assert.ok(!(await sync(link)).some(([kind]) => kind === "close"));
});

test("a full worker keeps the connection whose handshake it has checked", async (t) => {
  const cluster = await startCluster(t, 1, { "gateway.max_pending_frames": 1 });
  const [node] = cluster.nodes;
  const keeper = await rawWorker(t, cluster, node, { allow_request: true });
  keeper.stallsAt = ([kind]) => kind === "request";
  const opening = rawClient(t, node.url);
  keeper.send(["verdict", (await keeper.take("request"))[1], { keeps_request: true }]);
  const client = await opening;
  // The keeper has sent no `done`, so it is full.
  const other = await serveLogins(t, cluster);
  client.send("connect", "/", {});
  await client.until("the socket", async () => client.isClosed || (await node.metric("flotilla_worker_sockets")) > 0);
  assert.deepEqual([client.isClosed, other.engine.clientsCount], [false, 0]);
  keeper.resume();
  await client.first("connect", "/");
});

test("a client whose worker is lost before its connection handlers starts over, without having seen connect", async (t) => {
  const cluster = await startCluster(t, 1, { "recovery.max_age": "1m" });
  const [node] = cluster.nodes;
  const keeper = await rawWorker(t, cluster, node, { allow_request: true });
  keeper.stallsAt = ([kind]) => kind === "connected";
  const client = open(t, node.url, { ...RECONNECTING, query: { user: "ann" } });
  keeper.send(["verdict", (await keeper.take("request"))[1], { keeps_request: true }]);
  await keeper.take("connected");
  let checks = 0;
  const allowRequest = (request, decide) =>
    decide(null, Object.assign(request, { user: "ann", run: ++checks }).run > 1);
  const options = { allowRequest, connectionStateRecovery: { maxDisconnectionDuration: 60_000 } };
  const io = await serve(t, cluster, { ...options, flotilla: { handover: "reconnect" } });
  assert.equal(client.connected, false);
  const [served, connected] = [next(io, "connection"), next(client, "connect").then(() => client.id)];
  keeper.ws.terminate();
  const { id, request } = await served;
  assert.deepEqual([await connected, request.user], [id, "ann"]);
  assert.ok(!keeper.sockets.has(id));
});

test("a client from before the first worker is checked once for all its namespaces", async (t) => {
  const cluster = await startCluster(t, 1, PASSES_HANDSHAKES);
  const client = open(t, cluster.nodes[0].url, { ...RECONNECTING, query: { user: "ann" } });
  await next(client.io, "open");
  let checks = 0;
  const io = await serveLogins(t, cluster, undefined, () => (checks += 1));
  assert.equal(await ask(await untilConnected(client), "who"), "ann");
  const other = client.io.socket("/other");
  t.after(() => other.close());
  const socket = await next(io.of("/other"), "connection");
  assert.deepEqual([socket.request.user.name(), checks], ["ann", 1]);
});

test("handlers get the request that the middleware and allowRequest have seen, and can close its connection", async (t) => {
  const seen = [];
  const server = await scriptedServer(t, {}, { allowRequest: (request, decide) => decide(null, seen.push(request)) });
  server.io.engine.use((request, _response, proceed) => proceed(void seen.push(request)));
  const { request } = await keptSocket(server);
  assert.deepEqual(
    seen.map((each) => each === request),
    [true, true],
  );
  request.socket.destroy();
  await server.link.take("close");
});

test("a WebSocket that the application closes after the verdict gets no socket", async (t) => {
  const { io, link } = await scriptedServer(t);
  const streams = [];
  io.engine.use(({ socket }, _response, proceed) => proceed(void streams.push(socket)));
  await verdictOf(link);
  streams[0].destroy();
  const frame = connectFrame(1, { stage: 0 });
  frame[7].request_id = "r1";
  link.send(frame);
  await link.take("close");
  assert.deepEqual([streams.length, io.sockets.sockets.size], [1, 0]);
});

test("kept requests are bounded in number and time", () => {
  const requests = new KeptRequests();
  for (let id = 0; id <= 10_000; id += 1) requests.keep(id, {});
  assert.deepEqual(
    [0, 1, 1].map((id) => Boolean(requests.take(id))),
    [false, true, false],
  );
  requests.expire(performance.now() + 60_001);
  assert.equal(requests.take(10_000), undefined);
});

for (const [source, settings, connectTimeout] of [
  ["setting", { "socketio.connect_timeout": 300_000 }, undefined],
  ["option", {}, 300_000],
]) {
  test(`a request outlasts a long connect timeout of the ${source}`, async (t) => {
    const keep = t.mock.method(KeptRequests.prototype, "keep");
    const { link } = await scriptedServer(t, { settings }, { connectTimeout });
    await verdictOf(link);
    const keptRequests = keep.mock.calls[0].this;
    keptRequests.expire(performance.now() + 300_000);
    assert.ok(keptRequests.take("r1"));
  });
}

test("middleware sees the client's input, and handlers see the check's edits of it", async (t) => {
  function allowRequest(request, decide) {
    request.headers.user = request._query.user;
    delete request._query.user;
    decide(null, true);
  }
  const server = await scriptedServer(t, {}, { allowRequest });
  const inputs = [];
  server.io.engine.use(({ headers, _query }, _response, proceed) => {
    inputs.push([headers.user, _query.user]);
    proceed();
  });
  const { headers, _query } = (await keptSocket(server)).request;
  assert.deepEqual(inputs, [[undefined, "ann"]]);
  assert.deepEqual([headers.user, _query.user], ["ann", undefined]);
});
