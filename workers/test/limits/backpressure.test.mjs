// A Node.js producer follows the pace of its client, in the ways that work on the official server.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";
import { admit, scriptedServer, sync } from "../lib/scripted-server.mjs";
import { connected, serve } from "../lib/servers.mjs";

const report = (s, mark, packets, bytes = 0) => ["outbox", s, mark, packets, bytes, true];
const marksOf = async (link) => (await sync(link)).filter(([kind]) => kind === "watch_outbox");

function countDrains({ conn }) {
  const count = { drains: 0 };
  conn.on("drain", () => (count.drains += 1));
  return count;
}

function collectWarnings(t) {
  const warnings = [];
  const listener = ({ message }) => warnings.push(message);
  process.on("warning", listener);
  t.after(() => process.off("warning", listener));
  return warnings;
}

test("the sizes add the packets on their way to the outbox of the node, and drain waits for both", async (t) => {
  const { io, link } = await scriptedServer(t);
  const socket = await admit(io, link, 1);
  const { conn } = socket;
  const sizes = () => [conn.writeBuffer.length, conn.transport.socket.bufferedAmount, conn.transport.writable];
  socket.emit("old");
  assert.deepEqual(await marksOf(link), [], "an application that does not ask causes no frame");

  socket.emit("p", "x".repeat(39_992));
  socket.emit("p", "x".repeat(39_992));
  assert.deepEqual(sizes(), [2, 80_000, false]);
  const count = countDrains(socket);
  assert.deepEqual(await marksOf(link), [["watch_outbox", 1, 1]]);
  link.send(report(1, 1, 1, 40_000));
  await sync(link);
  assert.deepEqual([...sizes(), conn.writeBuffer[0].data.length, count.drains], [1, 40_000, true, 40_000, 0]);
  link.send(report(1, 1, 0));
  await sync(link);
  assert.deepEqual([...sizes(), count.drains], [0, 0, true, 1]);

  io.to(socket.id).emit("p");
  io.except(socket.id).emit("p");
  assert.equal(conn.writeBuffer.length, 1);
  assert.deepEqual(await marksOf(link), [["watch_outbox", 1, 2]]);
  link.send(report(1, 1, 0));
  await sync(link);
  assert.deepEqual([conn.writeBuffer.length, count.drains], [1, 1], "a report from before the packet is no drain");
});

test("a steady flow of emits has one mark under way, and does not suppress drain", async (t) => {
  const { io, link } = await scriptedServer(t);
  const socket = await admit(io, link, 1);
  const count = countDrains(socket);
  const marks = [];
  for (const reports of [[], [], [report(1, 1, 1)], [report(1, 1, 0)]]) {
    socket.emit("tick");
    link.send(...reports);
    marks.push(...(await marksOf(link)).map((frame) => frame[2]));
  }
  assert.deepEqual([marks, count.drains], [[1, 2], 1]);
});

test("a socket that leaves does not block drain for the other sockets of its connection", async (t) => {
  const { io, link } = await scriptedServer(t);
  const socket = await admit(io, link, 1);
  const count = countDrains(socket);
  socket.emit("news");
  await link.take("watch_outbox");
  await admit(io, link, 2, { c: 1, namespace: "/shop" });
  link.send(["disconnected", 1, "client namespace disconnect"]);
  assert.deepEqual((await marksOf(link)).at(-1), ["watch_outbox", 2, 2]);
  link.send(report(2, 2, 0));
  await sync(link);
  assert.deepEqual([socket.conn.writeBuffer.length, count.drains], [0, 1]);
});

test("each listener that can never run causes one warning, and other listeners cause none", async (t) => {
  const warnings = collectWarnings(t);
  const { io, link } = await scriptedServer(t);
  for (const s of [1, 2]) {
    const { conn } = await admit(io, link, s);
    for (const event of ["packet", "heartbeat", "data", "drain", "close", "upgrade", "own"]) conn.on(event, () => {});
    for (const event of ["flush", "headers", "connection"]) io.engine.once(event, () => {});
  }
  await sync(link);
  assert.deepEqual(
    warnings.flatMap((message) => /^A listener for (.*) will never run/.exec(message)?.[1] ?? []),
    ['"packet" of socket.conn', '"heartbeat" of socket.conn', '"data" of socket.conn', '"flush" of io.engine'],
  );
});

const PART = Buffer.alloc(256 * 1024);

/** Each sends one part, and resolves when the next one may follow. */
const PRODUCERS = {
  async "waits for drain"(socket) {
    const drained = once(socket.conn, "drain");
    socket.emit("part", PART);
    await drained;
  },
  async "polls writeBuffer behind broadcasts"(socket) {
    socket.nsp.to(socket.id).direct.emit("part", PART);
    while (socket.connected && socket.conn.writeBuffer.length > 2) await delay(5);
  },
  async "pauses by bufferedAmount"(socket) {
    socket.direct.emit("part", PART);
    if (socket.conn.transport.socket.bufferedAmount > 500_000) await once(socket.conn, "drain");
  },
};

test("a client that stops reading stops its producer, and later gets every part", async (t) => {
  const cluster = await startCluster(t, 3);
  const io = await serve(t, cluster);
  await untilWorkers(cluster.nodes, 1);
  for (const [place, [name, sendPart]] of Object.entries(PRODUCERS).entries()) {
    await t.test(`the producer ${name}`, async (t) => {
      // The first client is at another node than the worker, and the last one at the same.
      const [client, socket] = await connected(t, io, cluster.nodes[2 - place].url);
      const stream = client.io.engine.transport.ws._socket.pause();
      let received = 0;
      client.on("part", () => (received += 1));
      let sent = 0;
      // More than the kernel and the outbox can take.
      let total = 400;
      const producer = (async () => {
        while (sent < total) {
          sent += 1;
          await sendPart(socket);
        }
      })();
      // On a busy machine, this can end before the buffers are full. The test then shows less, but still passes.
      for (let before = -1; before !== sent; await delay(500)) before = sent;
      assert.ok(sent < total, "the producer has not waited");
      total = sent + 5;
      stream.resume();
      await within("the end of the producer", producer);
      await until("all parts", () => received === total);
    });
  }
});
