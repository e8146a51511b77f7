// A Node.js worker chooses direct delivery for a single emit.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { ask, connect, next } from "../lib/clients.mjs";
import { startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { admit, scriptedServer, sync } from "../lib/scripted-server.mjs";
import { connected, pair, serve } from "../lib/servers.mjs";

const flagsOf = async (link) => (await sync(link)).map((frame) => frame.at(-3));

function emitInEachWay(io, socket) {
  socket.direct.emit("token");
  socket.direct.compress(false).emit("token");
  socket.direct.to("deck").emit("token");
  socket.broadcast.direct.emit("token");
  io.direct.emit("token");
  io.of("/").direct.emit("token");
  io.to("deck").direct.except("hold").emit("token");
  socket.emit("done");
  io.emit("done");
}

test("the flag applies to one emit", async (t) => {
  const { io, link } = await scriptedServer(t);
  emitInEachWay(io, await admit(io, link, 1));
  assert.deepEqual(await flagsOf(link), [16, 18, 16, 16, 16, 16, 16, 0, 0]);
});

test("an application keeps its own property of that name", async (t) => {
  const { io, link } = await scriptedServer(t);
  const socket = await admit(io, link, 1);
  for (const object of [socket, io, io.of("/")]) {
    object.direct = "own";
    assert.equal(object.direct, "own");
  }
  socket.emit("news");
  io.to("deck").direct.emit("token");
  assert.deepEqual(await flagsOf(link), [0, 16]);
});

test("without a cluster, a direct emit is an ordinary one", async (t) => {
  const http = createServer().listen(0, "127.0.0.1");
  const io = new Server(http, { flotilla: false });
  t.after(() => io.close());
  await once(http, "listening");
  const [client, socket] = await pair(t, io, `http://127.0.0.1:${http.address().port}`);
  let tokens = 0;
  client.on("token", () => (tokens += 1));
  emitInEachWay(io, socket);
  await next(client, "done");
  assert.equal(tokens, 4);
});

test("on three nodes", async (t) => {
  const cluster = await startCluster(t, 3, {
    "namespaces./.recovery.max_age": "2m",
    "namespaces./fast.delivery": "direct",
  });
  const io = await serve(t, cluster);
  await untilWorkers(cluster.nodes, 1);

  await t.test("tokens have no offset, and stay in order with the messages that have one", async (t) => {
    io.on("connection", (socket) =>
      socket.on("ask", (ack) => {
        socket.emit("word", "first");
        for (let token = 0; token < 200; token++) (token % 2 ? socket : io.to(socket.id)).direct.emit("word", token);
        socket.emit("word", "last");
        ack();
      }),
    );
    for (const node of cluster.nodes) {
      const client = await connect(t, node.url);
      const words = [];
      client.on("word", (word, offset) => words.push(offset ? `${word} with an offset` : word));
      await ask(client, "ask");
      assert.deepEqual(words, ["first with an offset", ...Array(200).keys(), "last with an offset"]);
    }
  });

  await t.test("a direct emit to a socket's id goes to no node without that socket", async (t) => {
    const [client, socket] = await connected(t, io, cluster.nodes[1].url);
    const received = () => cluster.nodes[2].metric("flotilla_peer_messages_received_total");
    // A node that lags behind the log sends to all. The nodes also send each other a few heartbeats.
    await until("a burst that the third node does not receive", async () => {
      const before = await received();
      for (let token = 0; token < 1000; token++) io.to(socket.id).direct.emit("token");
      // This waits until each node has the earlier packets.
      io.emit("last");
      await next(client, "last");
      return (await received()) - before < 500;
    });
  });

  await t.test("a direct emit can have an ack", async (t) => {
    const [client, socket] = await connected(t, io, cluster.nodes[1].url);
    client.on("double", (number, ack) => ack(2 * number));
    assert.equal(await ask(socket.direct, "double", 21), 42);
  });

  await t.test("a direct emit of another worker sees a confirmed join", async (t) => {
    const [client, socket] = await pair(t, io.of("/fast"), `${cluster.nodes[1].url}/fast`);
    const other = await serve(t, cluster, { node: cluster.nodes[2] });
    const rooms = [];
    client.on("started", (room) => rooms.push(room));
    for (let job = 0; job < 20; job++) {
      await io.confirmRooms(socket.join(`job:${job}`));
      other.of("/fast").to(`job:${job}`).emit("started", job);
    }
    await until(
      "the emit of each job",
      () => rooms.length === 20,
      () => rooms,
    );
  });
});
