// What an application sees when it starts, stops or crashes, and when its node does.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { Cluster, startCluster, within } from "../lib/cluster.mjs";
import { pair, serve } from "../lib/servers.mjs";

const RECONNECTING = { reconnection: true, reconnectionDelay: 10 };

test("a server takes no clients before its HTTP server listens", async (t) => {
  const cluster = await startCluster(t, 1, { "gateway.no_worker_timeout": "500ms" });
  const [node] = cluster.nodes;
  const io = new Server(createServer(), { flotilla: { handover: "seamless", url: node.workersUrl, key: cluster.key } });
  t.after(() => io.close());
  await assert.rejects(connect(t, node.url), ({ description }) => /503/.test(description.message));
});

test("close hands over id, rooms and data, and waits for a running handler", async (t) => {
  const cluster = await startCluster(t, 1);
  const old = await serve(t, cluster, { flotilla: { drainTimeout: 40_000 } });
  const [client, socket] = await pair(t, old, cluster.nodes[0].url);
  const takenOver = next(await serve(t, cluster), "connection");
  socket.join("deck");
  socket.data.name = "ann";
  socket.on("disconnect", assert.fail);
  socket.on("slow", async () => {
    await takenOver;
    await old.fetchSockets();
    socket.emit("finished");
  });
  client.emit("slow");
  await next(socket, "slow");
  const [{ id, rooms, data, recovered }, reason] = await Promise.all([
    takenOver,
    next(socket.conn, "close"),
    next(client, "finished"),
    old.close(),
  ]);
  assert.deepEqual([id, [...rooms], data, recovered], [client.id, [client.id, "deck"], { name: "ann" }, true]);
  assert.deepEqual([reason, old.engine.clientsCount, old.of("/").adapter.rooms.size], ["handover", 0, 0]);
});

test('with handover "reconnect", clients get new sockets after a kill and after a close', async (t) => {
  const cluster = await startCluster(t, 1);
  const killed = await cluster.worker("counter.js");
  const client = await connect(t, cluster.nodes[0].url, RECONNECTING);
  await ask(client, "enter");
  const second = await serve(t, cluster, { flotilla: { handover: "reconnect" } });
  const [socket] = await Promise.all([next(second, "connection"), killed.stop("SIGKILL")]);
  const third = await serve(t, cluster, { flotilla: { handover: "reconnect" } });
  const [last, reason] = await Promise.all([next(third, "connection"), next(socket, "disconnect"), second.close()]);
  assert.deepEqual([socket.recovered, last.recovered, reason], [false, false, "server shutting down"]);
});

test("a client with retries loses no event when its node stops", async (t) => {
  const cluster = await startCluster(t, 3);
  const [staying, stopping] = cluster.nodes;
  const handled = new Set();
  const io = await serve(t, cluster, { node: staying });
  io.on("connection", (socket) => socket.on("count", (number, ack) => ack(handled.add(number).size)));
  const client = await connect(t, stopping.url, { ...RECONNECTING, retries: 10, ackTimeout: 40_000 });
  // A load balancer would choose another node.
  client.io.uri = staying.url;
  const firstId = client.id;
  const stopped = stopping.stop("SIGTERM");
  for (let number = 1; !client.connected || client.id === firstId; number += 1)
    assert.equal(await ask(client, "count", number), number);
  await stopped;
});

test("an event that crashes a worker is not given to the next one", async (t) => {
  const cluster = await startCluster(t, 1);
  const first = await cluster.worker("counter.js");
  const client = await connect(t, cluster.nodes[0].url);
  const second = await cluster.worker("counter.js");
  client.emit("echo", "the handler calls an ack that is missing");
  assert.equal(await ask(client, "enter"), second.pid);
  assert.equal(await within("the crash", first.ended), 1);
});

test("a client that crashes the middleware is not given to the next worker", async (t) => {
  const cluster = await startCluster(t, 1);
  const [{ url }] = cluster.nodes;
  const workers = [await cluster.worker("counter.js"), await cluster.worker("counter.js")];
  const client = open(t, url, { auth: { name: 1 } });
  await next(client.io, "close");
  assert.ok(client.active, "a refused client would not connect again");
  assert.equal(await within("the crash", Promise.race(workers.map(({ ended }) => ended))), 1);
  assert.equal(await ask(await connect(t, url), "echo", 1), 1);
});

for (const [kind, register] of Object.entries({
  connection: (_socket, handler) => handler(),
  once: (socket, handler) => socket.once("slow", handler),
  onAny: (socket, handler) => socket.onAny(handler),
})) {
  test(`close waits for an async ${kind} handler, but not for the ack of an unknown event`, async (t) => {
    const cluster = await startCluster(t, 1);
    const old = await serve(t, cluster, { flotilla: { drainTimeout: 120_000 } });
    let finish;
    const finishing = new Promise((resolve) => (finish = resolve));
    old.on("connection", (socket) =>
      register(socket, () => finishing.then(() => old.fetchSockets()).then(() => socket.emit("finished"))),
    );
    const [client, socket] = await pair(t, old, cluster.nodes[0].url);
    if (kind !== "onAny") client.emit("unknown", assert.fail);
    client.emit("slow");
    await next(socket, "slow");
    (await serve(t, cluster)).on("connection", finish);
    await Promise.all([next(client, "finished"), within("the close", old.close())]);
  });
}

for (const handover of ["seamless", "reconnect"]) {
  test(`a client recovers its socket and the packets that it missed, with handover "${handover}"`, async (t) => {
    const cluster = await startCluster(t, 1, { "namespaces./.recovery.max_age": "2m" });
    const io = await serve(t, cluster, { connectionStateRecovery: {}, flotilla: { handover } });
    const [client, socket] = await pair(t, io, cluster.nodes[0].url);
    socket.join("deck");
    socket.data.name = "ann";
    socket.emit("first");
    await next(client, "first");
    client.io.engine.close();
    await next(socket, "disconnect");
    io.to("deck").emit("missed");
    const [again] = await Promise.all([next(io, "connection"), next(client.connect(), "missed")]);
    assert.deepEqual(
      [again.id, again.recovered, again.data, again.rooms.has("deck")],
      [socket.id, true, { name: "ann" }, true],
    );
  });
}

test("the link and the application's port reach a node with TLS", async (t) => {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const [certificate, key] = ["certificate.pem", "key.pem"].map((name) => join(cluster.directory, name));
  const request = "req -x509 -newkey ed25519 -nodes -subj /CN=node -addext subjectAltName=IP:127.0.0.1".split(" ");
  execFileSync("openssl", [...request, "-out", certificate, "-keyout", key], { stdio: "pipe" });
  await cluster.start(1, { "listen.tls.certificate": certificate, "listen.tls.key": key });
  const url = cluster.nodes[0].workersUrl.replace("ws:", "wss:");
  const io = await serve(t, cluster, { flotilla: { url, tls: { ca: readFileSync(certificate) } } });
  for (const transport of ["polling", "websocket"]) await pair(t, io, io.url, { transports: [transport] });
});

test("a socket that ends between two workers has its rooms in disconnecting", async (t) => {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  const old = await serve(t, cluster);
  const [client, socket] = await pair(t, old, node.url);
  socket.join("deck");
  await old.confirmRooms();
  await old.close();
  client.disconnect();
  await node.until("the end of the socket", async () => (await node.metric("flotilla_sockets")) === 0);
  const io = new Server({ flotilla: { handover: "seamless", url: node.workersUrl, key: cluster.key } });
  t.after(() => io.close());
  const rooms = new Promise((resolve) => {
    io.on("connection", (ended) => ended.on("disconnecting", () => resolve([...ended.rooms])));
  });
  await io.start();
  assert.deepEqual(await within("disconnecting", rooms), [socket.id, "deck"]);
});
