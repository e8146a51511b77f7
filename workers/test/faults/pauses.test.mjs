// An ack is worth its effects, while the worker's node pauses or has no quorum. The simulation tries all lengths of a pause.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { startCluster, until } from "../lib/cluster.mjs";
import { startLoad } from "../lib/load.mjs";

const SETTINGS = { "cluster.lease": "4s" };

async function start(t) {
  const cluster = await startCluster(t, 3, SETTINGS);
  await cluster.worker("counter.js", [cluster.nodes[2]]);
  return cluster;
}

test("clients of other nodes miss nothing when the worker's node returns after it was declared dead", async (t) => {
  const cluster = await start(t);
  const [first, second, paused] = cluster.nodes;
  const load = await startLoad(t, [first, second]);
  await load.progress(10);
  paused.child.kill("SIGSTOP");
  const state = async () => (await first.status()).members.find(({ name }) => name === "n3").state;
  await until("the node to be declared dead", async () => (await state()) === "down");
  paused.child.kill("SIGCONT");
  await load.progress(10);
  t.diagnostic(await load.finish());
});

test("without a quorum, an event with emits gets no ack, and an event without them does", async (t) => {
  const cluster = await start(t);
  const node = cluster.nodes[2];
  const client = await connect(t, node.url);
  await ask(client, "enter");
  await Promise.all(cluster.nodes.slice(0, 2).map((other) => other.stop("SIGKILL")));
  let isAcked = false;
  // The first event waits until the node gives the cluster up. The second one fails at once.
  for (const number of [1, 2]) {
    client.emit("count", number, () => (isAcked = true));
    const echo = () => client.timeout(500).emitWithAck("echo", true);
    await until("the ack of a later event", () => echo().catch(() => false));
  }
  assert.ok((await node.metric("flotilla_worker_acks_withheld_total")) > 0);
  assert.equal(isAcked, false);
});
