// Handlers see what `allowRequest` has put on the request, because the worker that ran it gets the connection.

import assert from "node:assert/strict";
import { test } from "node:test";
import { WebSocket } from "ws";
import { KeptRequests } from "../node/lib/kept-requests.js";
import { ask, connect, next, open } from "./lib/clients.mjs";
import { startCluster, until, untilWorkers } from "./lib/cluster.mjs";
import { printedWarnings } from "./lib/printed-warnings.mjs";
import { rawClient } from "./lib/raw-client.mjs";
import { connectFrame, scriptedServer } from "./lib/scripted-server.mjs";
import { serve } from "./lib/servers.mjs";

const REQUEST = { url: "/?user=ann", headers: {}, address: "127.0.0.1" };

/** `beforeVerdict` can delay the check. */
async function serveLogins(t, cluster, node, beforeVerdict) {
  async function allowRequest(request, decide) {
    await beforeVerdict?.();
    request.user = { name: () => request._query.user };
    decide(null, true);
  }
  const io = await serve(t, cluster, { node, allowRequest });
  io.on("connection", (socket) => socket.on("who", (ack) => ack(socket.request.user?.name())));
  return io;
}

/** Resolves to the socket of a handshake whose request the worker keeps. */
async function keptSocket({ io, link }) {
  link.send(["request", 1, { ...REQUEST, id: "r1" }]);
  assert.deepEqual(await link.take("verdict"), ["verdict", 1, { keeps_request: true }]);
  const frame = connectFrame(1);
  frame[7].request_id = "r1";
  link.send(frame);
  return next(io, "connection");
}

test("an older node gets a plain verdict, and one warning names the cure", async (t) => {
  const warnings = printedWarnings(t);
  const allowRequest = (request, decide) => decide(null, Boolean((request.user = "ann")));
  const { link } = await scriptedServer(t, {}, { allowRequest });
  for (const question of [1, 2]) {
    link.send(["request", question, REQUEST]);
    assert.deepEqual(await link.take("verdict"), ["verdict", question, null]);
  }
  assert.equal(warnings.filter((line) => line.includes("io.engine.use")).length, 1);
});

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

test("a client goes to another worker if the checking one has left", async (t) => {
  const cluster = await startCluster(t, 1);
  const first = await serveLogins(t, cluster);
  const client = await rawClient(t, cluster.nodes[0].url);
  const second = await serveLogins(t, cluster, undefined, () => assert.fail("a second check"));
  await first.close();
  client.send("connect", "/", {});
  assert.equal((await next(second, "connection")).request.user, undefined);
});

test("a handshake from before the first worker is checked once for all its namespaces", async (t) => {
  const cluster = await startCluster(t, 1, { compatibility: "0.1.2" });
  const client = open(t, cluster.nodes[0].url, { query: { user: "ann" } });
  await next(client.io, "open");
  let checks = 0;
  const io = await serveLogins(t, cluster, undefined, () => (checks += 1));
  assert.equal(await ask(client, "who"), "ann");
  const other = client.io.socket("/other");
  t.after(() => other.close());
  const socket = await next(io.of("/other"), "connection");
  assert.deepEqual([socket.request.user.name(), checks], ["ann", 1]);
});

test("each kind of change keeps the request, and reads do not", async (t) => {
  const checkWith = (change) =>
    scriptedServer(
      t,
      {},
      {
        allowRequest(request, decide) {
          change(request);
          decide(null, true);
        },
      },
    );
  for (const change of [
    (request) => (request[Symbol("user")] = 1),
    (request) => Object.defineProperty(request, "user", { get: () => 1 }),
    (request) => (request.headers["x-user"] = "ann"),
    (request) => (request._query.user = "bob"),
    (request) => (request.socket.user = "ann"),
  ]) {
    let checked;
    const server = await checkWith((request) => change((checked = request)));
    const { request } = await keptSocket(server);
    assert.equal(request, checked);
    request.socket.destroy();
    await server.link.take("close");
  }
  const { link } = await checkWith((request) => [request.headers.cookie, request.socket.address()]);
  link.send(["request", 1, { ...REQUEST, id: "r1" }]);
  assert.deepEqual(await link.take("verdict"), ["verdict", 1, null]);
});

test("middleware of the engine does not see the check's values, and its own stay", async (t) => {
  const allowRequest = (request, decide) => decide(null, Boolean(Object.assign(request, { user: "ann", session: 1 })));
  const server = await scriptedServer(t, {}, { allowRequest });
  server.io.engine.use((request, _response, proceed) => proceed(void (request.session ??= 2)));
  const { request } = await keptSocket(server);
  assert.deepEqual([request.user, request.session], ["ann", 2]);
});

for (const hasMiddleware of [false, true]) {
  test(`a kept request has all values of a repeated parameter, middleware: ${hasMiddleware}`, async (t) => {
    const cluster = await startCluster(t, 1);
    const allowRequest = (request, decide) => decide(null, Boolean((request._query.edited = "z")));
    const io = await serve(t, cluster, { allowRequest });
    if (hasMiddleware) io.engine.use((_request, _response, proceed) => proceed());
    const connection = next(io, "connection");
    const url = `${cluster.nodes[0].url.replace("http", "ws")}/socket.io/?EIO=4&transport=websocket`;
    const client = new WebSocket(`${url}&room=a&room=b&edited=x&edited=y`);
    t.after(() => client.terminate());
    client.once("message", () => client.send("40"));
    const { room, edited } = (await connection).handshake.query;
    assert.deepEqual([room, edited], [["a", "b"], "z"]);
  });
}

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
