// After `io.close()`, the port is free and the sockets have ended before a client sees its disconnect.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before, test } from "node:test";
import { Server as OfficialServer } from "socket.io";
import { ask, connect, next } from "../lib/clients.mjs";
import { Cluster, within } from "../lib/cluster.mjs";
import { connected, serve } from "../lib/servers.mjs";

const cluster = new Cluster();
before(() => cluster.start(1));
after(() => cluster.stop());

const serveWorker = (t, handover = "reconnect") => serve(t, cluster, { flotilla: { handover, drainTimeout: 40_000 } });

async function serveOfficial(t) {
  const http = createServer().listen(0, "127.0.0.1");
  const io = new OfficialServer(http);
  t.after(() => io.close());
  await once(http, "listening");
  return Object.assign(io, { url: `http://127.0.0.1:${http.address().port}` });
}

for (const [name, start, runsHandlers] of [
  ["the official server", serveOfficial, true],
  ["a worker", serveWorker, true],
  ["a worker with the handover seamless", (t) => serveWorker(t, "seamless"), false],
]) {
  for (const transport of ["websocket", "polling"]) {
    test(`${name} frees its port and its sockets before a client disconnects from ${transport}`, async (t) => {
      const io = await start(t);
      const reasons = [];
      const pairs = [];
      while (pairs.length < 2) pairs.push(await connected(t, io, io.url, { transports: [transport] }));
      for (const [, socket] of pairs) socket.on("disconnect", (reason) => reasons.push(reason));
      // A worker waits for the handler of this event, although the other client is idle.
      pairs[0][0].emit("unanswered");
      await next(pairs[0][1], "unanswered");

      const state = () => [io.httpServer.listening, io.sockets.sockets.size, [...reasons]];
      const states = pairs.map(([client]) => new Promise((resolve) => client.on("disconnect", () => resolve(state()))));
      const closed = new Promise((resolve) => io.close(resolve));
      const expected = [false, 0, runsHandlers ? ["server shutting down", "server shutting down"] : []];
      assert.deepEqual(await within("the disconnects", Promise.all(states)), [expected, expected]);
      assert.equal(await within("the close", closed), undefined);
    });
  }
}

test("a client at the application's port gets the ack of a handler that runs at the close", async (t) => {
  const io = await serveWorker(t);
  const [client, socket] = await connected(t, io, io.url, { transports: ["polling"] });
  socket.on("close", async (ack) => {
    io.close();
    await socket.emitWithAck("still there");
    ack("done");
  });
  client.on("still there", (ack) => ack());
  assert.equal(await ask(client, "close"), "done");
});

test("a server serves again if it listens as soon as a client has disconnected", async (t) => {
  const io = await serveWorker(t);
  io.on("connection", (socket) => socket.on("echo", (text, ack) => ack(text)));
  const { port } = io.httpServer.address();
  const client = await connect(t, io.url, { transports: ["websocket"], reconnection: true, reconnectionDelay: 10 });
  client.once("disconnect", () => io.httpServer.listen(port, "127.0.0.1"));
  io.close();
  await next(client, "connect");
  assert.equal(await ask(client, "echo", "again"), "again");
});
