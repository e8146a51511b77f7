// With the placement "single", the active worker checks handshakes and namespaces, because a standby lacks its state.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { PASSES_HANDSHAKES, startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { untilConnected } from "../lib/connect.mjs";
import { rawClient } from "../lib/raw-client.mjs";
import { rawWorker } from "../lib/raw-worker.mjs";
import { serve } from "../lib/servers.mjs";
import { slowClient } from "../lib/slow-client.mjs";

const SINGLE = { "gateway.placement": "single" };
// The workers share this process, which must not restart.
process.env.FLOTILLA_TAKEOVER = "immediate";

/** Resolves to a worker that admits the users and the games in its `memory`. */
async function serveFromMemory(t, cluster, node, memory) {
  function allowRequest(request, decide) {
    request.user = request._query.user;
    decide(null, memory.includes(request.user));
  }
  const io = await serve(t, cluster, { node, allowRequest });
  const games = io.of((name, _auth, decide) => decide(null, memory.includes(name)));
  for (const namespace of [io, games])
    namespace.on("connection", (socket) => socket.on("who", (ack) => ack(socket.request.user)));
  return io;
}

/** Resolves when the active worker has begun to stop. These workers take no lease, so only a client asks for the key. */
async function duringFailover(t, settings, hello = { allow_request: true }) {
  const cluster = await startCluster(t, 1, { ...SINGLE, ...settings });
  const [node] = cluster.nodes;
  const active = await rawWorker(t, cluster, node, { name: "active", ...hello });
  const first = connect(t, node.url);
  if (hello.allow_request) active.send(["verdict", (await active.take("request"))[1], null]);
  (await first).close();
  const standby = await rawWorker(t, cluster, node, { name: "standby", ...hello });
  active.send(["drain"]);
  await active.take("drained");
  return { node, active, standby };
}

test("the active worker checks the handshakes and namespaces of all nodes", async (t) => {
  const cluster = await startCluster(t, 3, SINGLE);
  const { nodes } = cluster;
  const options = { query: { user: "ann" } };
  await serveFromMemory(t, cluster, nodes[0], ["ann", "/chess"]);
  await connect(t, nodes[0].url, options);
  await serveFromMemory(t, cluster, nodes[1], []);
  await untilWorkers(nodes, 2);
  for (const { url } of nodes) {
    for (const namespace of ["/", "/chess"])
      assert.equal(await ask(await connect(t, url + namespace, options), "who"), "ann");
    await assert.rejects(connect(t, url, { query: { user: "bob" } }));
  }
});

test("a client repeats its handshake if the active worker stops before its CONNECT", async (t) => {
  const cluster = await startCluster(t, 1, SINGLE);
  const [node] = cluster.nodes;
  const active = await serveFromMemory(t, cluster, node, ["ann"]);
  const { client, proceed } = await slowClient(t, node.url, { query: { user: "ann" } });
  const served = next(await serveFromMemory(t, cluster, node, ["ann"]), "connection");
  await active.close();
  proceed();
  assert.equal((await served).request.user, "ann");
  assert.deepEqual((await untilConnected(client)).refusals, []);
});

for (const [how, leave] of [
  ["releases its key", (active) => active.send(["release"])],
  ["is lost", (active) => active.ws.terminate()],
]) {
  test(`a handshake waits until the active worker ${how}, also beyond no_worker_timeout`, async (t) => {
    const { node, active, standby } = await duringFailover(t, { "gateway.no_worker_timeout": "1ms" });
    const client = open(t, node.url, { query: { user: "ann" } });
    // This client gives up, so the first one has waited for as long.
    await assert.rejects(connect(t, node.url, { timeout: 200 }), /timeout/);
    assert.ok(![...active.frames, ...standby.frames].some(([kind]) => kind === "request"));
    leave(active);
    const isAwaited = ([kind, , details]) => kind === "request" && details.url.includes("ann");
    const [, question] = await until("the client's request", () => standby.frames.find(isAwaited));
    standby.send(["verdict", question, null]);
    assert.deepEqual((await untilConnected(client)).refusals, []);
  });
}

test("beside other namespaces, a handshake passes during a failover, and its client repeats it for a worker", async (t) => {
  const { node, active, standby } = await duringFailover(t, {
    ...PASSES_HANDSHAKES,
    "gateway.no_worker_timeout": "1s",
  });
  const client = await rawClient(t, node.url);
  client.send("connect", "/", {});
  await node.until("the close", () => client.isClosed);
  active.send(["release"]);
  const returning = rawClient(t, node.url);
  const [, question, { id }] = await standby.take("request");
  standby.send(["verdict", question, null]);
  assert.deepEqual([(await returning).sid, standby.sockets.size], [id, 0]);
});

test("a handshake passes during a failover if no worker checks handshakes", async (t) => {
  const { node } = await duringFailover(t, {}, {});
  assert.ok((await rawClient(t, node.url)).sid);
});
