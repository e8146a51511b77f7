// An ack is worth its effects, while the worker's node pauses or has no quorum. The simulation tries all lengths of a pause.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { startCluster, until } from "../lib/cluster.mjs";
import { pause } from "../lib/pause.mjs";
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

test("without a quorum, only the acks of events with calls wait, and no call is lost", async (t) => {
  const cluster = await start(t);
  const [node, paused] = [cluster.nodes[2], cluster.nodes.slice(0, 2)];
  const learner = await cluster.addNode(SETTINGS);
  const clients = [];
  for (const { url } of [node, learner]) {
    const client = await connect(t, url);
    await ask(client, "enter");
    const received = [];
    client.onAny((name, number) => name !== "all" && received.push(`${name} ${number}`));
    clients.push({ client, received });
  }
  for (const other of paused) await pause(other.child);
  // The first event is older than the node's verdict on the quorum. The second one shares a batch with a plain one.
  async function countAndEcho({ client, received }) {
    client.emit("count", 1, () => received.push("ack 1"));
    await until("the ack of a later event", () =>
      client
        .timeout(500)
        .emitWithAck("echo", true)
        .catch(() => false),
    );
    client.emit("count", 2, () => received.push("ack 2"));
    assert.equal(await ask(client, "echo", 7), 7);
  }
  await Promise.all(clients.map(countAndEcho));
  assert.deepEqual(
    clients.map(({ received }) => received),
    [[], []],
  );
  for (const other of paused) other.child.kill("SIGCONT");
  for (const { received } of clients) {
    await until(
      "both acks",
      () => received.includes("ack 1") && received.includes("ack 2"),
      () => received,
    );
    assert.deepEqual(
      received.filter((it) => !it.startsWith("ack")),
      ["own 1", "room 1", "own 2", "room 2"],
    );
    for (const number of [1, 2]) assert.ok(received.indexOf(`ack ${number}`) > received.indexOf(`room ${number}`));
  }
});
