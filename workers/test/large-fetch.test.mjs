// The result of `fetchSockets()` may be larger than any message between nodes.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "./lib/clients.mjs";
import { startCluster, within } from "./lib/cluster.mjs";
import { serve } from "./lib/servers.mjs";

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
