// An event that is very large, or that ends or blocks its worker, harms only its sender.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { allGoOn, spawnUnchanged, startTalker, untilLinked } from "../lib/unchanged.mjs";
import { isStopped } from "../lib/usage.mjs";

const SEAMLESS = { FLOTILLA_HANDOVER: "seamless" };

async function startWorkers(cluster, count, env) {
  const workers = Array.from({ length: count }, () =>
    spawnUnchanged(cluster, "js", cluster.nodes, { ...SEAMLESS, ...env }),
  );
  await untilLinked(cluster.nodes, workers);
  return workers;
}

describe("a harmful event", { concurrency: 2 }, () => {
  test("an upload that exceeds a message between nodes reaches the worker of another node", async (t) => {
    const settings = { "engine.max_payload_bytes": 1e8 };
    const cluster = await startCluster(t, 1, settings);
    const [own, other] = [cluster.nodes[0], await cluster.addNode(settings)];
    spawnUnchanged(cluster, "js", [own]);
    await untilWorkers(cluster.nodes, 1);
    const bystander = await startTalker(t, other);
    assert.equal(await ask(await connect(t, other.url), "upload", Buffer.alloc(35e6)), 35e6);
    await allGoOn([bystander]);
  });

  for (const [event, mark, settings, env] of [
    ["allocate", "allocates", {}, { NODE_OPTIONS: "--max-old-space-size=32" }],
    ["block", "blocks", { "gateway.worker_timeout": "6s" }, {}],
  ]) {
    test(`an event that ${mark} without end runs twice, and then only its sender is disconnected`, async (t) => {
      const cluster = await startCluster(t, 1, settings);
      const [node] = cluster.nodes;
      const workers = await startWorkers(cluster, 3, env);
      const sender = await connect(t, node.url);
      const bystanders = await Promise.all(workers.map(() => connect(t, node.url)));
      sender.emit(event);
      const acks = bystanders.map((client) => ask(client, "upload", "abc"));
      await until("the end of the sender's connection", () => !sender.connected);
      assert.deepEqual(await Promise.all(acks), [3, 3, 3]);
      for (const client of bystanders) assert.equal(await ask(client, "upload", "a"), 1);
      await node.until("the event's name in the log", () => new RegExp(`WARN.*${event}`).test(node.output));
      const runs = () => workers.filter(({ output }) => output.includes(mark)).length;
      await until("the output of both workers", () => runs() >= 2);
      assert.equal(runs(), 2);
    });
  }

  test("two workers that are killed together cost no event", async (t) => {
    const cluster = await startCluster(t, 1);
    const [node] = cluster.nodes;
    const workers = await startWorkers(cluster, 2);
    const clients = await Promise.all([1, 2, 3, 4].map(() => connect(t, node.url)));
    for (const client of clients) await ask(client, "upload", "");
    for (const worker of workers) worker.child.kill("SIGSTOP");
    await until("the pause", () => workers.every(isStopped));
    const received = () => node.metric("flotilla_worker_pending_frames");
    const acks = clients.map((client) => ask(client, "upload", "abc"));
    await until("the events", async () => (await received()) >= clients.length);
    // The events of the first worker go to the second one, which never reads them.
    for (const [at, worker] of workers.entries()) {
      await worker.stop("SIGKILL");
      await untilWorkers([node], 1 - at);
    }
    await startWorkers(cluster, 1);
    assert.deepEqual(await Promise.all(acks), [3, 3, 3, 3]);
  });
});
