// The setting `[recovery]`, which gives recovery to all namespaces.

import assert from "node:assert/strict";
import { test } from "node:test";
import { next } from "../lib/clients.mjs";
import { startCluster } from "../lib/cluster.mjs";
import { pair, serve } from "../lib/servers.mjs";

const RECOVERY = { "recovery.skip_middlewares": false };

/** Cuts the connection, runs `meanwhile`, and connects again at `node`. Resolves to the events that then arrive. */
async function interrupt([client, socket], node, meanwhile) {
  const heard = [];
  client.on("news", (value) => heard.push(value));
  const ended = next(socket, "disconnect");
  client.io.engine.close();
  await ended;
  await meanwhile();
  client.io.uri = node.url;
  await next(client.connect(), "connect");
  return heard;
}

test("a dynamic namespace recovers at another node and checks the client, and a direct one does not", async (t) => {
  const cluster = await startCluster(t, 3, { ...RECOVERY, "namespaces./team-0.delivery": "direct" });
  const io = await serve(t, cluster, { connectionStateRecovery: {} });
  const checked = [];
  const teams = io.of(/^\/team-\d+$/).use((socket, proceed) => (checked.push(socket.nsp.name), proceed()));
  for (const [name, expected] of [
    ["/team-7", [1]],
    ["/team-0", []],
  ]) {
    const ends = await pair(t, teams, cluster.nodes[0].url + name);
    const emit = async () => (io.of(name).emit("news", 1), await io.of(name).fetchSockets());
    const heard = await interrupt(ends, cluster.nodes[1], emit);
    assert.deepEqual([ends[0].recovered === true, heard], [expected.length > 0, expected]);
  }
  assert.deepEqual(checked, ["/team-7", "/team-7", "/team-0", "/team-0"]);
});

test("a room that the check leaves still gives its missed packets, and no later ones", async (t) => {
  const cluster = await startCluster(t, 1, RECOVERY);
  const [node] = cluster.nodes;
  const io = await serve(t, cluster);
  io.use(async (socket, proceed) => (await (socket.recovered ? socket.leave("a") : socket.join("a")), proceed()));
  const ends = await pair(t, io, node.url);
  const heard = await interrupt(ends, node, async () => (io.to("a").emit("news", 1), await io.fetchSockets()));
  io.to("a").emit("news", 2);
  io.emit("end");
  await next(ends[0], "end");
  assert.deepEqual([ends[0].recovered, heard], [true, [1]]);
});

test("a busy namespace leaves the packets of a quiet one, within one limit", async (t) => {
  const cluster = await startCluster(t, 1, { ...RECOVERY, "recovery.max_bytes": 20_000 });
  const [node] = cluster.nodes;
  const io = await serve(t, cluster);
  const teams = io.of(/^\/team-\d+$/);
  const quiet = await pair(t, teams, `${node.url}/team-0`);
  const heard = await interrupt(quiet, node, async () => {
    io.of("/team-0").emit("news", 1);
    for (const name of ["/team-1", "/team-2", "/team-3"]) {
      const [client] = await pair(t, teams, node.url + name);
      for (let count = 0; count < 30; count++) io.of(name).emit("noise", "n".repeat(500));
      io.of(name).emit("end");
      await next(client, "end");
    }
    const bytes = await node.metric("flotilla_recovery_window_bytes");
    assert.ok(bytes > 15_000 && bytes <= 20_000, `${bytes} bytes`);
  });
  assert.deepEqual([quiet[0].recovered, heard], [true, [1]]);
});

test("a socket recovers although node and worker have removed its empty namespace", async (t) => {
  const cluster = await startCluster(t, 1, { ...RECOVERY, "socketio.cleanup_empty_child_namespaces": true });
  const [node] = cluster.nodes;
  const io = await serve(t, cluster, { cleanupEmptyChildNamespaces: true });
  const ends = await pair(t, io.of(/^\/team-\d+$/), `${node.url}/team-1`);
  const emit = async () => (io.of("/team-1").emit("news", 1), await io.of("/team-1").fetchSockets());
  assert.deepEqual(await interrupt(ends, node, emit), [1]);
});
