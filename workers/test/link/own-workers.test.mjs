// Which worker gets a client, and what a typical connect costs, on three nodes.

import assert from "node:assert/strict";
import { test } from "node:test";
import { next, open } from "../lib/clients.mjs";
import { startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { rawClient } from "../lib/raw-client.mjs";
import { again } from "../lib/until.mjs";

/** How many connections the worker of a node may have beyond 110 % of the emptiest one, and how many in a burst. */
const MARGIN = 8;
const BURST_MARGIN = MARGIN + 32;

/** A report can be two connections behind. */
const isEven = (counts, margin) => Math.max(...counts) <= 1.1 * Math.min(...counts) + margin + 3;

async function start(t, settings) {
  const cluster = await startCluster(t, 3, settings);
  const workers = await Promise.all(cluster.nodes.map((node) => cluster.worker("greeter.mjs", [node])));
  await untilWorkers(cluster.nodes, 3);
  /** Connects a client to the node with this index, and resolves to the index of its worker. */
  async function greet(at) {
    const pid = await next(open(t, cluster.nodes[at].url), "welcome");
    return workers.findIndex((worker) => worker.pid === pid);
  }
  return { cluster, nodes: cluster.nodes, workers, greet };
}

test("clients get the worker of their node while the workers stay even", async (t) => {
  const { nodes, greet } = await start(t);
  for (let turn = 0; turn < 60; turn++) assert.equal(await greet(turn % 3), turn % 3);
  const counts = [20, 20, 20];
  for (let turn = 0; turn < 60; turn++) counts[await greet(0)]++;
  assert.ok(isEven(counts, BURST_MARGIN), `${counts}`);
  await until(
    "a lasting stream to spread",
    async () => (counts[await greet(0)]++, isEven(counts, MARGIN)),
    () => counts,
  );

  await t.test("a connect with three joins and two emits takes two log entries", async () => {
    const index = async () =>
      Math.max(...(await Promise.all(nodes.map((node) => node.metric("flotilla_raft_commit_index")))));
    const entries = [];
    // Other changes only add entries.
    await until(
      "a connect of two entries",
      async () => {
        const before = await index();
        await greet(1);
        entries.push((await index()) - before);
        return entries.length >= 3 && entries.slice(-3).every((count) => count <= 2);
      },
      () => entries,
    );
  });
});

test("a wave within the margin keeps the workers of its nodes, and a larger one at one node spreads", async (t) => {
  const { greet } = await start(t);
  // Beyond nine clients for each node, a node that is ahead of the others can choose their workers.
  const even = Array.from({ length: 27 }, (_, turn) => Math.floor(turn / 9));
  assert.deepEqual(await Promise.all(even.map(greet)), even);
  const counts = [9, 9, 9];
  // A node gives a worker its share of a wave only after that worker has accepted one of the node's clients.
  while (counts.includes(9)) counts[await greet(0)]++;
  for (const worker of await Promise.all(Array.from({ length: 60 }, () => greet(0)))) counts[worker]++;
  assert.ok(isEven(counts, BURST_MARGIN), `${counts}`);
});

test("a wave of 63 clients keeps the workers of its nodes", async (t) => {
  const BURST_MS = 500;
  const places = Array.from({ length: 63 }, (_, turn) => Math.floor(turn / 21));
  const chosen = await again("a wave that counts as one burst", async () => {
    const { cluster, nodes, workers, greet } = await start(t);
    // A worker gets only a few clients until it has accepted one.
    for (const at of nodes.keys()) await greet(at);
    const waves = [];
    for (const node of nodes) waves.push(await Promise.all(Array.from({ length: 21 }, () => rawClient(t, node.url))));
    const pids = [];
    let wasSlow = false;
    // In the worst order, a node has all its clients before the next node has any.
    for (const clients of waves) {
      const began = performance.now();
      for (const client of clients) client.send("connect", "/", {});
      for (const client of clients) {
        const findWelcome = () => client.all("event", "/").find(({ data }) => data[0] === "welcome");
        pids.push((await client.until("the welcome", findWelcome)).data[1]);
      }
      wasSlow ||= performance.now() - began >= BURST_MS;
    }
    await cluster.stop();
    const indexes = pids.map((pid) => workers.findIndex((worker) => worker.pid === pid));
    return (!wasSlow || indexes.join() === places.join()) && indexes;
  });
  assert.deepEqual(chosen, places);
});

test("with prefer_own_workers = false, each node spreads its clients over all workers", async (t) => {
  const { greet } = await start(t, { "gateway.prefer_own_workers": false });
  assert.deepEqual([await greet(0), await greet(0), await greet(0)].sort(), [0, 1, 2]);
});
