// The nodes restart in turn, under unchanged applications in both languages.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { balancer } from "../lib/balancer.mjs";
import { Cluster, until } from "../lib/cluster.mjs";
import { allGoOn, spawnUnchanged, startTalker, untilLinked } from "../lib/unchanged.mjs";

/** Three nodes that keep their data and their addresses for workers. */
async function start(t, settings) {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  while (cluster.nodes.length < 3) {
    await cluster.addNode({ "raft.durability": "os", "gateway.address": await cluster.reserve(), ...settings });
  }
  return cluster.start(3);
}

const linksAt = (nodes) => Promise.all(nodes.map((node) => node.metric("flotilla_workers")));

/** Restarts a node. Resolves to the clients of the other nodes, which must have noticed nothing. */
async function restart(cluster, node, talkers) {
  const staying = talkers.filter(({ client }) => client.io.uri !== node.url);
  assert.equal(await node.stop("SIGTERM"), 0, node.output);
  await allGoOn(staying);
  await cluster.resume(node);
  await cluster.start(3);
  return staying;
}

describe("a rolling restart", { concurrency: 2 }, () => {
  test("each stop disconnects only that node's clients, and six workers stay spread", async (t) => {
    const cluster = await start(t, { "gateway.prefer_own_workers": false });
    const { nodes } = cluster;
    let turn = 0;
    // A node that restarts keeps its address for workers, but its new object lacks it at first.
    const firstNodes = [...nodes];
    const oneAddress = await balancer(t, () => firstNodes[turn++ % 3]);
    const workers = [];
    for (const [addresses, env] of [[nodes], [[oneAddress]], [nodes, { FLOTILLA_HANDOVER: "seamless" }]]) {
      workers.push(...["js", "py"].map((language) => spawnUnchanged(cluster, language, addresses, env)));
      await untilLinked(nodes, workers);
    }
    const talkers = [];
    async function fill(node) {
      await untilLinked(nodes, workers);
      const transportOf = (at) => (at === 0 ? "polling" : "websocket");
      const added = await Promise.all(workers.map((_, at) => startTalker(t, node, { transports: [transportOf(at)] })));
      await allGoOn(added);
      // A worker that is just moving gets no new client.
      await until("a client at each worker", async () => {
        if (new Set(added.map(({ pid }) => pid)).size === workers.length) return true;
        added.push(await startTalker(t, node, { transports: ["websocket"] }));
        await allGoOn(added.slice(-1));
      });
      talkers.push(...added);
    }
    for (const node of nodes) await fill(node);
    for (const at of [0, 1, 2]) {
      const staying = await restart(cluster, nodes[at], talkers.splice(0));
      assert.equal(new Set(staying.map(({ pid }) => pid)).size, 6, "each worker has had clients of other nodes");
      talkers.push(...staying);
      await fill(nodes[at]);
    }
    const isSpread = async () => (await linksAt(nodes)).every((count) => count >= 1 && count <= 3);
    await until("spread workers", isSpread, () => linksAt(nodes));
    await allGoOn(talkers);
  });

  test("with placement, keys keep their workers and their epochs", async (t) => {
    const cluster = await start(t, { "gateway.placement": "query:doc" });
    const { nodes } = cluster;
    const workers = [
      spawnUnchanged(cluster, "js", nodes.slice(0, 2)),
      spawnUnchanged(cluster, "py", nodes.slice(0, 2), { FLOTILLA_HANDOVER: "seamless" }),
    ];
    await untilLinked(nodes, workers);
    const talkers = [];
    await until("a key at each worker", async () => {
      talkers.push(await startTalker(t, nodes[2], { query: { doc: talkers.length } }));
      await allGoOn(talkers.slice(-1));
      return workers.every((worker) => talkers.some(({ pid }) => pid === worker.pid));
    });
    for (const at of [0, 1]) {
      await restart(cluster, nodes[at], talkers);
      // A node takes only the links of workers that it knows.
      await untilLinked(nodes, workers);
    }
    for (const [doc, { pid, epoch }] of talkers.entries()) {
      const newcomer = await startTalker(t, nodes[0], { query: { doc } });
      await allGoOn([newcomer]);
      assert.deepEqual([newcomer.pid, newcomer.epoch], [pid, epoch]);
      assert.ok(Number.isSafeInteger(epoch));
    }
  });
});
