// The API of Socket.IO across three nodes.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { after, before, test } from "node:test";
import express from "express";
import session from "express-session";
import Koa from "koa";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { Cluster, until } from "../lib/cluster.mjs";
import { nextWarning, pair, serve as serveAny } from "../lib/servers.mjs";

const socketIo = createRequire(import.meta.url)("@flotilla/socket.io");

const cluster = new Cluster();
const { nodes } = cluster;
before(() => cluster.start(3));
after(() => cluster.stop());

/** A server that leaves no clients to the next test. */
const serve = (t, options) => serveAny(t, cluster, { flotilla: { handover: "reconnect" }, ...options });

/** Two workers at two nodes, each with one client. Both know each other, and both sockets. */
async function twoWorkers(t) {
  const start = async (node) => {
    const io = await serve(t, { node });
    const [client, socket] = await pair(t, io, node.url);
    return { io, client, socket };
  };
  const workers = await Promise.all([start(nodes[0]), start(nodes[1])]);
  const ids = (sockets) => String(sockets.map(({ id }) => id).sort());
  const both = ids(workers.map(({ socket }) => socket));
  for (const { io } of workers) {
    await until("two workers", async () => (await io.of("/").adapter.serverCount()) === 2);
    // A node selects from its own copy of the state, which can lag behind that of the client's node.
    await until("both sockets", async () => ids(await io.fetchSockets()) === both);
  }
  return workers;
}

test("binary data and acks travel both ways, through the application's port and through another node", async (t) => {
  const io = await serve(t);
  const value = { files: [Buffer.from([1, 2]), { empty: Buffer.alloc(0) }], text: "é\ud800" };
  for (const url of [io.url, nodes[2].url]) {
    for (const transport of ["polling", "websocket"]) {
      const [client, socket] = await pair(t, io, url, { transports: [transport], query: { a: "b" } });
      assert.deepEqual([socket.id, socket.handshake.query.a, socket.conn.transport.name], [client.id, "b", transport]);
      for (const end of [client, socket]) end.on("echo", (received, ack) => ack(received));
      for (const end of [client, socket]) assert.deepEqual(await ask(end, "echo", value), value);
    }
  }
});

for (const method of ["on", "addListener", "prependListener"]) {
  test(`a listener of packetCreate from ${method} sees packets for the socket and for a room`, async (t) => {
    const io = await serve(t);
    const [, socket] = await pair(t, io, nodes[0].url);
    const packets = [];
    socket.conn[method]("packetCreate", ({ data }) => packets.push(data));
    socket.emit("own");
    io.to(socket.id).emit("shared");
    assert.deepEqual(packets, ['2["own"]', '2["shared"]']);
  });
}

test("middleware refuses with data, and joins rooms in a dynamic namespace", async (t) => {
  const io = await serve(t);
  const teams = io.of(/^\/team-\d+$/).use((socket, proceed) => {
    socket.join("early");
    proceed(socket.handshake.auth.token ? undefined : Object.assign(new Error("no token"), { data: [1] }));
  });
  teams.on("connection", (socket) => socket.nsp.to("early").emit("hello", socket.nsp.name));
  const { message, data } = await next(open(t, `${nodes[2].url}/team-1`), "connect_error");
  assert.deepEqual([message, data], ["no token", [1]]);
  assert.equal(await next(open(t, `${nodes[2].url}/team-2`, { auth: { token: 1 } }), "hello"), "/team-2");
});

test("a worker finds, joins and disconnects the sockets of another worker", async (t) => {
  const [a, b] = await twoWorkers(t);
  b.socket.data.name = "bea";
  b.socket.emit("saved");
  await next(b.client, "saved");
  a.io.in(b.socket.id).socketsJoin("deck");
  const [found, ...others] = await a.io.in("deck").fetchSockets();
  assert.deepEqual([found.id, found.data, others], [b.socket.id, { name: "bea" }, []]);
  await until("the room in socket.rooms", () => b.socket.rooms.has("deck"));
  found.leave("deck");
  await until("the socket to leave the room", () => !b.socket.rooms.has("deck"));
  found.disconnect();
  assert.deepEqual(await Promise.all([next(b.client, "disconnect"), next(b.socket, "disconnect")]), [
    "io server disconnect",
    "server namespace disconnect",
  ]);
});

test("broadcasts and server-side events collect their answers", async (t) => {
  const [a, b] = await twoWorkers(t);
  a.client.on("who", (ack) => ack("a"));
  b.client.on("who", (ack) => ack("b"));
  b.io.on("double", (number, ack) => ack(2 * number));
  assert.deepEqual((await a.io.timeout(40_000).emitWithAck("who")).sort(), ["a", "b"]);
  assert.deepEqual(await a.io.local.timeout(40_000).emitWithAck("who"), ["a"]);
  assert.deepEqual(await a.io.to("nobody").timeout(40_000).emitWithAck("who"), []);
  await assert.rejects(a.io.timeout(10).emitWithAck("unanswered"), /timed out/);
  assert.deepEqual(await a.io.serverSideEmitWithAck("double", 21), [42]);
});

test("an emit to one socket times out, and its late answer is ignored", async (t) => {
  const [{ client, socket }] = await twoWorkers(t);
  const asked = next(client, "slow");
  await assert.rejects(socket.timeout(200).emitWithAck("slow"), /timed out/);
  const answerLate = await asked;
  client.on("who", (ack) => {
    answerLate("late");
    ack("a");
  });
  assert.equal(await socket.timeout(40_000).emitWithAck("who"), "a");
});

test("a change of socket.data through a kept reference is saved with the next event", async (t) => {
  const [a, b] = await twoWorkers(t);
  const { data } = b.socket;
  b.socket.on("name", (name, ack) => ack((data.name = name)));
  await ask(b.client, "name", "bea");
  const saved = async () => (await a.io.in(b.socket.id).fetchSockets())[0].data;
  await until("the name on the node", async () => (await saved()).name === "bea");
});

test("the last event comes before the disconnect, in both directions", async (t) => {
  const io = await serve(t);
  for (const node of [nodes[0], nodes[2]]) {
    for (const reason of ["client namespace disconnect", "io server disconnect"]) {
      const ends = await pair(t, io, node.url);
      const [sender, receiver] = reason.startsWith("client") ? ends : ends.reverse();
      const seen = [];
      receiver.onAny((event) => seen.push(event));
      sender.emit("bye");
      sender.disconnect(true);
      assert.deepEqual([await next(receiver, "disconnect"), seen], [reason, ["bye"]]);
    }
  }
});

test("an event that passes the middleware of its socket is handled before the disconnect behind it", async (t) => {
  const [client, socket] = await pair(t, await serve(t), nodes[0].url);
  const seen = [];
  socket.use((_event, proceed) => proceed()).on("bye", () => seen.push("bye"));
  client.emit("bye").disconnect();
  await next(socket, "disconnect");
  assert.deepEqual(seen, ["bye"]);
});

test("odd rooms, odd data and oversized packets do not end the link", async (t) => {
  const io = await serve(t);
  const [client, socket] = await pair(t, io, nodes[0].url);
  client.on("echo", (ack) => ack());
  const tooLong = "x".repeat(100_000);
  for (const odd of [7, "\ud800", "", null, { toString: 1 }, tooLong, socket]) {
    if (odd !== tooLong) socket.join(odd);
    socket.data = odd;
    io.to(odd).emit("hello");
    await ask(socket, "echo");
  }
  // A join beyond a limit ends only its own socket.
  const [greedyClient, greedy] = await pair(t, io, nodes[0].url);
  greedy.join(tooLong);
  await next(greedyClient, "disconnect");
  const warned = nextWarning(t, /gateway\.max_message_bytes/);
  socket.emit("huge", Buffer.alloc(70_000_000));
  await warned;
  await ask(socket, "echo");
});

test("a handler whose emit to its socket is too large sends no ack", async (t) => {
  const io = await serve(t);
  const [client, socket] = await pair(t, io, nodes[0].url);
  const acks = [];
  socket.on("export", async (bytes, ack) => {
    await new Promise((resolve) => setImmediate(resolve));
    socket.emit("file", Buffer.alloc(bytes));
    ack();
  });
  const warned = nextWarning(t, /gateway\.max_message_bytes/);
  client.emit("export", 17_000_000, () => acks.push("export"));
  await warned;
  await ask(client, "export", 1);
  assert.deepEqual(acks, []);
});

test("an oversized broadcast or emit to another socket does not withhold an ack", async (t) => {
  const io = await serve(t);
  const [client, socket] = await pair(t, io, nodes[0].url);
  const [, other] = await pair(t, io, nodes[0].url);
  for (const target of [other, io]) {
    const handler = Promise.withResolvers();
    socket.once("save", handler.resolve);
    const answer = ask(client, "save");
    const ack = await handler.promise;
    const warned = nextWarning(t, /gateway\.max_message_bytes/);
    target.emit("file", Buffer.alloc(17_000_000));
    ack();
    await Promise.all([warned, answer]);
  }
});

test("a volatile packet is dropped only directly behind another packet", async (t) => {
  const io = await serve(t);
  const [client, socket] = await pair(t, io, nodes[0].url);
  for (const sender of [socket, io]) {
    const seen = [];
    client.on("number", (number) => seen.push(number));
    sender.volatile.emit("number", 1);
    sender.volatile.emit("number", 2);
    sender.emit("number", 3);
    await until("two packets", () => seen.includes(1) && seen.includes(3));
    assert.ok(!seen.includes(2));
  }
});

test("express-session finds the session of the page, and a middleware that answers refuses the client", async (t) => {
  const sessions = session({ secret: cluster.key, resave: false, saveUninitialized: false });
  const app = express().use(sessions, (request, response) => response.end((request.session.user ??= "ann")));
  const io = await serve(t, { app });
  io.engine.use(sessions);
  io.engine.use((request, response, proceed) => (request.session.user ? proceed() : response.writeHead(401).end()));
  const page = await fetch(io.url);
  await page.text();
  const extraHeaders = { cookie: page.headers.get("set-cookie").split(";")[0] };
  for (const url of [io.url, nodes[2].url]) {
    const [, socket] = await pair(t, io, url, { extraHeaders });
    assert.equal(socket.request.session.user, "ann");
    await assert.rejects(connect(t, url, { transports: ["polling"] }), { description: 401 });
  }
});

test("the function of the package makes a server, with or without new, also beside Koa", async (t) => {
  const koa = new Koa().use((context) => (context.body = "a page"));
  const flotilla = { url: nodes[0].workersUrl, key: cluster.key, application: "", handover: "reconnect" };
  for (const make of [(...args) => socketIo(...args), (...args) => new socketIo(...args)]) {
    const http = koa.listen(0, "127.0.0.1");
    const io = make(http, { flotilla });
    t.after(() => io.close());
    await Promise.all([next(http, "listening"), io.start()]);
    const url = `http://127.0.0.1:${http.address().port}`;
    assert.equal(await (await fetch(url)).text(), "a page");
    for (const target of [url, nodes[2].url]) await pair(t, io, target);
    await io.close();
  }
});

test("path, serveClient and adapter return their values", async (t) => {
  const io = await serve(t, { serveClient: false });
  assert.deepEqual([io.path(), io.serveClient()], ["/socket.io", false]);
  const namespace = io.of("/");
  assert.equal(new (io.adapter())(namespace).constructor, namespace.adapter.constructor);
});

test("allowRequest decides on every node", async (t) => {
  const io = await serve(t, { allowRequest: (request, decide) => decide("no ticket", request.headers.ticket === "1") });
  for (const url of [io.url, nodes[2].url]) {
    await connect(t, url, { extraHeaders: { ticket: "1" } });
    await assert.rejects(connect(t, url));
    const refusal = await fetch(`${url}/socket.io/?EIO=4&transport=polling`);
    assert.deepEqual([refusal.status, (await refusal.json()).message], [403, "no ticket"]);
  }
});

test("fetchSockets in a disconnect handler leaves out the sockets that have just gone", async (t) => {
  const [{ io, socket }] = await twoWorkers(t);
  const fetched = [];
  for (const node of nodes) {
    const clients = await Promise.all(Array.from({ length: 8 }, () => connect(t, node.url)));
    await until("the sockets", async () => (await io.fetchSockets()).length === clients.length + 2);
    for (const leaving of io.of("/").sockets.values()) {
      leaving.on("disconnect", () => fetched.push(io.fetchSockets().catch((error) => [error])));
    }
    for (const client of clients) client.disconnect();
    await until("their end", async () => (await io.fetchSockets()).length === 2);
  }
  assert.ok(fetched.length > 0);
  for (const sockets of await Promise.all(fetched))
    assert.ok(
      sockets.some(({ id }) => id === socket.id),
      `${sockets}`,
    );
});

test("another worker sees socket.data that was changed through a kept reference", async (t) => {
  const [one, other] = await twoWorkers(t);
  const user = (one.socket.data.user = { status: "online" });
  const status = async () => (await other.io.in(one.socket.id).fetchSockets())[0].data.user?.status;
  await until("the first status", async () => (await status()) === "online");
  user.status = "away";
  await until("the second status", async () => (await status()) === "away");
});

test("a server-side event does not wait for workers that lack its namespace", async (t) => {
  const [asker, answerer] = [await serve(t), await serve(t), await serve(t)];
  answerer.of("/team-1").on("count", (answer) => answer(7));
  await until("all workers", async () => (await asker.sockets.adapter.serverCount()) === 3);
  assert.deepEqual(await asker.of("/team-1").serverSideEmitWithAck("count"), [7]);
});
