// Two connections speak of one recoverable socket. The worker must keep the one that the log has.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { PASSES_HANDSHAKES, path, startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { rawWorker } from "../lib/raw-worker.mjs";
import { pair, serve } from "../lib/servers.mjs";

const WITHOUT_MIDDLEWARE = { "namespaces./.recovery.skip_middlewares": true };
const WITH_MIDDLEWARE = { "namespaces./.recovery.skip_middlewares": false };

const untilMetric = (node, name, value) =>
  node.until(`${name} ${value}`, async () => (await node.metric(`flotilla_${name}`)) === value);

/** A second client with the state of the first. */
const twinOf = (t, client, url, auth) => Object.assign(open(t, url, { auth }), { _pid: client._pid });

test("a worker serves clients that have recovered while no worker was there", async (t) => {
  const cluster = await startCluster(t, 3, { ...WITHOUT_MIDDLEWARE, ...PASSES_HANDSHAKES });
  const [own, other] = cluster.nodes;
  const app = path("test/apps/recovering.js");
  const first = cluster.spawn(app, [own]);
  await untilWorkers(cluster.nodes, 1);

  // The worker's own node announces its sockets first. So both orders occur, with and without a last event.
  const moves = [
    [own, other, "older first"],
    [other, own, "newer first"],
    [own, own, "same node"],
    [own, other],
    [other, own],
  ];
  const old = await Promise.all(moves.map(([from]) => connect(t, from.url)));
  for (const [at, client] of old.entries()) await ask(client, "join", `room ${at}`);
  // The nodes have the `done` of the joins when they answer this.
  for (const client of old) await ask(client, "seen");
  await first.stop("SIGKILL");
  await untilMetric(own, "worker_waiting_connections", 3);
  await untilMetric(other, "worker_waiting_connections", 2);
  for (const [at, [, , text]] of moves.entries()) {
    if (text) old[at].emit("note", text, () => {});
    old[at].io.engine.close();
  }
  for (const node of [own, other]) await untilMetric(node, "connections", 0);
  const clients = moves.map(([, to], at) => twinOf(t, old[at], to.url));
  await until("the recoveries", () => clients.every((client) => client.connected && client.recovered));

  cluster.spawn(app, [own]);
  await untilMetric(own, "worker_sockets", 3);
  await untilMetric(other, "worker_sockets", 2);
  for (const [at, client] of clients.entries()) await next(client.emit("call", `room ${at}`), "called");
  // Only the old connection that the worker got first, for its last event, ends there.
  const seen = await ask(clients[0], "seen");
  assert.deepEqual(seen.sort(), ["disconnect", "newer first", "older first", "same node"]);
  assert.equal(await own.metric("flotilla_worker_sockets_unserved_total"), 0);
});

test("a recovery that fails leaves no client connected without a worker", async (t) => {
  const cluster = await startCluster(t, 1, WITH_MIDDLEWARE);
  const [node] = cluster.nodes;
  const io = await serve(t, cluster);
  io.use((socket, proceed) => proceed(socket.handshake.auth.isBad && new Error("refused")));
  const [client, socket] = await pair(t, io, node.url);
  socket.on("hello", (answer) => answer("hi"));

  await next(twinOf(t, { _pid: client.id + "A".repeat(20) }, node.url), "connect");
  assert.equal(await ask(client, "hello"), "hi", "a client that knows only the id gets a socket of its own");

  const ended = next(client, "disconnect");
  await next(twinOf(t, client, node.url, { isBad: true }), "connect_error");
  assert.equal(await ended, "transport close");
});

test("a claim that is refused in stage 0 closes the connection whose socket the worker has dropped", async (t) => {
  const cluster = await startCluster(t, 3, { ...WITH_MIDDLEWARE, "gateway.prefer_own_workers": true });
  const [node, other] = cluster.nodes;
  const worker = await rawWorker(t, cluster, node);
  // While a worker with a kept adapter is linked, the check of a recovery comes in stage 0.
  await rawWorker(t, cluster, other, { kept_adapter: true });
  await node.until("the other worker", () => node.metric("flotilla_remote_workers"));
  const client = await connect(t, node.url);
  worker.onConnect = (number) => [["refuse", number, {}]];
  const ended = next(client, "disconnect");
  await next(twinOf(t, client, node.url), "connect_error");
  assert.equal(await ended, "transport close");
  assert.equal(await node.metric("flotilla_worker_sockets_unserved_total"), 1);
});

test("the late middleware of an old connection leaves the recovered socket in its rooms", async (t) => {
  const cluster = await startCluster(t, 1, WITH_MIDDLEWARE);
  const [node] = cluster.nodes;
  const io = await serve(t, cluster);
  let finish;
  io.use((socket, proceed) => (socket.handshake.auth.isSlow ? (finish = proceed) : proceed()));
  const [first] = await pair(t, io, node.url);
  first.io.engine.close();
  const slow = twinOf(t, first, node.url, { isSlow: true });
  await until("the middleware", () => finish);
  slow.io.engine.close();

  const client = twinOf(t, first, node.url);
  const socket = await next(io, "connection");
  socket.join("deck");
  socket.on("call", () => io.to("deck").emit("called", 1));
  finish();
  await next(client.emit("call"), "called");
  assert.equal(io.of("/").sockets.get(client.id), socket);
});

test("without a quorum, a worker's disconnect reaches a client of another node", async (t) => {
  const fast = { "cluster.lease": "4s" };
  const cluster = await startCluster(t, 3, fast);
  const [own, ...voters] = cluster.nodes;
  const learner = await cluster.addNode(fast);
  await cluster.worker("recovering.js", [own]);
  const client = await connect(t, learner.url);
  await ask(client, "join", "deck");
  await Promise.all(voters.map((node) => node.stop("SIGKILL")));
  assert.equal(await next(client.emit("leave"), "disconnect"), "io server disconnect");
});
