// The result of `fetchSockets()` may be larger than any message between nodes, and may have more than the nodes keep.

import assert from "node:assert/strict";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { connect } from "../lib/clients.mjs";
import { startCluster, until, within } from "../lib/cluster.mjs";
import { scriptedServer } from "../lib/scripted-server.mjs";
import { connected, serve } from "../lib/servers.mjs";

test("fetchSockets returns more than 32 MiB of handshakes, which their node sends once", async (t) => {
  const [count, bytes] = [36, 950_000];
  const cluster = await startCluster(t, 1);
  await serve(t, cluster);
  const [owner] = cluster.nodes;
  const options = { transports: ["websocket"], auth: { filler: "x".repeat(bytes) } };
  const ids = [];
  while (ids.length < count) ids.push((await connect(t, owner.url, options)).id);

  const io = await serve(t, cluster, { node: await cluster.addNode() });
  const sockets = await within("the sockets", io.fetchSockets());
  assert.deepEqual(sockets.map(({ id }) => id).sort(), ids.sort());
  assert.ok(sockets.every(({ handshake }) => handshake.auth.filler.length === bytes));
  const copies = (await owner.metric("flotilla_peer_sent_bytes_total")) / (count * bytes);
  assert.equal(Math.round(copies), 1);
});

test("fetchSockets returns the data and the handshake that exceed gateway.max_data_bytes", async (t) => {
  const cluster = await startCluster(t, 1);
  const owner = await serve(t, cluster, { flotilla: { handover: "reconnect" } });
  const warnings = [];
  const noteWarning = ({ message }) => warnings.push(message);
  process.on("warning", noteWarning);
  t.after(() => process.off("warning", noteWarning));
  const large = (letter) => letter.repeat(400_000);
  const deep = JSON.parse("[".repeat(200) + "]".repeat(200));
  // The large values need two answers.
  const values = [{ a: large("a") }, { b: large("b"), deep }, { c: large("c") }, { small: 1 }, "ann", { old: 1 }];
  owner.of("/shop").use((socket, admit) => {
    socket.data = values[socket.handshake.auth.index];
    socket.handshake.user = socket.data.small === 1 ? large("u") : "ann";
    admit();
  });
  const sockets = [];
  for (const index of values.keys())
    sockets.push((await connected(t, owner.of("/shop"), `${cluster.nodes[0].url}/shop`, { auth: { index } }))[1]);
  const asker = await serve(t, cluster, { node: await cluster.addNode() });
  const view = (list) => new Map(list.map(({ id, data, handshake }) => [id, [data, handshake.user]]));
  const isFetched = async () => isDeepStrictEqual(view(await asker.of("/shop").fetchSockets()), view(sockets));
  assert.ok(await within("the sockets", isFetched()));
  sockets[0].data = { a: "shrunk" };
  sockets[5].data.grown = large("g");
  await until("the changed data", isFetched);
  assert.deepEqual(warnings, []);
});

test("a fetch asks until a large socket's worker answers, or the socket has ended", async (t) => {
  const { io, link } = await scriptedServer(t);
  const row = (id) => ({ id, handshake: {}, rooms: [], data: { $flotilla: { isPartial: true } } });
  const list = async (...ids) => link.send(["sockets", (await link.take("fetch"))[4], ids.map(row), true]);
  async function answer(value, isComplete) {
    const ask = (await link.take("server_emit")).at(-1);
    link.send(["answer", ask, [value], 0], ["answered", ask, isComplete]);
  }
  const fetched = io.fetchSockets();
  for (const isComplete of [false, true]) {
    await list("ended", "late");
    // A worker without these sockets gives this answer.
    await answer(true, isComplete);
  }
  await list("late");
  await answer({ late: '{"data":{"user":"eve"}}' }, false);
  assert.deepEqual(
    (await fetched).map(({ id, data }) => [id, data]),
    [["late", { user: "eve" }]],
  );
});
