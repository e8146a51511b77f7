// A large join works, and a socket whose join exceeds a limit is disconnected.

import assert from "node:assert/strict";
import { test } from "node:test";
import { next, open } from "../lib/clients.mjs";
import { startCluster, until } from "../lib/cluster.mjs";
import { connected, nextWarning, serve } from "../lib/servers.mjs";

const MAX_ROOMS = 16_384;
const rooms = (count, length = 0) => Array.from({ length: count }, (_, room) => `room ${room}`.padEnd(length));

async function assertDisconnects(client, cause) {
  const ended = next(client, "disconnect");
  cause();
  assert.equal(await ended, "io server disconnect");
}

test("with a worker at one of three nodes", async (t) => {
  const cluster = await startCluster(t, 3);
  const [near, far] = cluster.nodes;
  const io = await serve(t, cluster);
  io.use((socket, proceed) => {
    socket.join(rooms(socket.handshake.auth.rooms ?? 0));
    proceed();
  });
  const idsIn = async (room) => (await io.in(room).fetchSockets()).map(({ id }) => id);

  for (const [place, node] of Object.entries({ near, far })) {
    await t.test(`a socket of the ${place} node joins all the rooms that it may have, and no more`, async (t) => {
      const [client, socket] = await connected(t, io, node.url);
      socket.join(rooms(MAX_ROOMS));
      const news = next(client, "news");
      io.to(`room ${MAX_ROOMS - 1}`).emit("news");
      await news;
      await assertDisconnects(client, () => socket.join("one more"));
      await until("the end of the socket", () => socket.disconnected);
      await near.until("the limit in the log", () => /WARN.*at most 16384 rooms/.test(near.output));
    });

    await t.test(`middleware joins many rooms at the ${place} node, or its client is rejected`, async (t) => {
      const client = open(t, node.url, { auth: { rooms: 5001 } });
      await next(client, "connect");
      assert.ok((await idsIn("room 5000")).includes(client.id));
      const refused = open(t, node.url, { auth: { rooms: MAX_ROOMS + 1 } });
      assert.match((await next(refused, "connect_error")).message, /at most 16384 rooms/);
      await until("a worker without that socket", () => io.sockets.adapter.rooms.get("room 6000") === undefined);
    });
  }

  await t.test("a long name disconnects its socket, also in a join that no message can hold", async (t) => {
    for (const names of [["é".repeat(2049)], rooms(17, 1 << 20)]) {
      const [client, socket] = await connected(t, io, near.url);
      await assertDisconnects(client, () => socket.join(names));
    }
  });
});

test("socketsJoin disconnects a socket that is at its limit, and the other sockets join", async (t) => {
  const cluster = await startCluster(t, 1);
  const owner = await serve(t, cluster, { flotilla: { handover: "reconnect" } });
  const [client, full] = await connected(t, owner, owner.url);
  const [, other] = await connected(t, owner, owner.url);
  full.join(rooms(MAX_ROOMS));
  await owner.confirmRooms();
  const caller = await serve(t, cluster);
  await assertDisconnects(client, () => caller.socketsJoin("late"));
  assert.deepEqual(
    (await caller.in("late").fetchSockets()).map(({ id }) => id),
    [other.id],
  );
});

test("the limit is lower below feature level 12, and the worker's warning names it", async (t) => {
  const io = await serve(t, await startCluster(t, 1, { "cluster.max_feature_level": 11 }));
  const [client, socket] = await connected(t, io, io.url);
  const warned = nextWarning(t, /at most 4096 rooms/);
  await assertDisconnects(client, () => socket.join(rooms(4097)));
  await warned;
});
