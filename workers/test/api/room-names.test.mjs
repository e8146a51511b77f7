// Numbers and socket ids as rooms in Node.js.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask } from "../lib/clients.mjs";
import { startCluster, until } from "../lib/cluster.mjs";
import { connected, serve } from "../lib/servers.mjs";

test("with two workers at one node", async (t) => {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  const io = await serve(t, cluster);
  io.on("connection", (socket) => socket.on("sync", (ack) => ack()));
  const [hostClient, host] = await connected(t, io, node.url);
  const [guestClient, guest] = await connected(t, io, node.url);
  const other = await serve(t, cluster);
  const clients = [hostClient, guestClient];
  const heard = clients.map(() => []);
  for (const [index, client] of clients.entries())
    client.on("said", (text) => heard[index].push(text)).on("poll", (answer) => answer(client.id));

  await t.test("a local emit does not reach the guests in the room of a recipient's id", async () => {
    host.join("user:host");
    guest.join(host.id);
    io.local.to("user:host").emit("said", "private");
    io.local.to(host.id).emit("said", "game");
    io.local.except(guest.id).emit("said", "not the guest");
    other.local.emit("said", "nobody");
    assert.deepEqual(await io.local.to("user:host").timeout(30_000).emitWithAck("poll"), [host.id]);
    assert.equal((await io.local.timeout(30_000).emitWithAck("poll")).length, 2);
    await Promise.all(clients.map((client) => ask(client, "sync")));
    assert.deepEqual(heard, [["private", "game", "not the guest"], ["game"]]);
    guest.leave(host.id);
  });

  await t.test("a number and its string are one room in each change and lookup", async () => {
    const { rooms } = io.sockets.adapter;
    for (const [joined, left] of [
      [7, 7],
      [7, "7"],
      ["7", 7],
    ]) {
      for (const leave of [() => guest.leave(left), () => io.socketsLeave(left), () => other.socketsLeave(left)]) {
        guest.join(joined);
        assert.deepEqual(guest.rooms, new Set([guest.id, joined]));
        assert.deepEqual(await io.local.in(left).fetchSockets(), [guest]);
        assert.deepEqual(await io.in(left).fetchSockets(), [guest]);
        leave();
        await until("the leave", () => guest.rooms.size === 1);
        assert.ok(!guest.rooms.has(joined) && !rooms.has(joined));
        assert.deepEqual(await io.in(joined).fetchSockets(), []);
      }
    }
  });

  await t.test("a number that another worker has joined is found as a number", async () => {
    other.in(guest.id).socketsJoin(8);
    await until("the join", () => guest.rooms.has(8));
    assert.deepEqual(io.sockets.adapter.rooms.get(8), new Set([guest.id]));
    assert.ok((await other.in(8).fetchSockets())[0].rooms.has(8));
    guest.join(8);
    assert.deepEqual(guest.rooms, new Set([guest.id, 8]));
  });
});
