// With placement, only the documents that are open count as the load of a worker.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { ask, open } from "../lib/clients.mjs";
import { path, startCluster, until, untilWorkers } from "../lib/cluster.mjs";

const CLOSED_DOCUMENTS = 100;

test("a worker with many closed documents gets new ones, and keeps the old ones", async (t) => {
  const cluster = await startCluster(t, 1, { "gateway.placement": "query:doc" });
  const [node] = cluster.nodes;
  async function startWorker(count) {
    const worker = await cluster.worker("documents.js", [node], {
      NODE_OPTIONS: `--require "${path("node/register.js")}"`,
    });
    await untilWorkers([node], count);
    return worker;
  }
  async function openDocument(doc) {
    const client = open(t, node.url, { query: { doc } });
    return { client, ...(await ask(client, "append", "a line")) };
  }

  const old = await startWorker(1);
  const names = Array.from({ length: CLOSED_DOCUMENTS }, (_, at) => `old ${at}`);
  for (const { client } of await Promise.all(names.map(openDocument))) client.close();
  await node.until("no open document", async () => (await node.metric("flotilla_worker_sockets")) === 0);
  await startWorker(2);

  // The new worker gets each document until the node has reported that the old ones are closed.
  // At this pace, the wait fails before the new worker has as many documents as the old one had.
  let opened = 0;
  await until("a new document at the old worker", async () => {
    opened += 1;
    return (await openDocument(`new ${opened}`)).pid === old.pid || delay(500);
  });

  for (const { pid, lines } of await Promise.all(names.slice(0, 10).map(openDocument))) {
    assert.deepEqual({ pid, lines }, { pid: old.pid, lines: ["a line", "a line"] });
  }
});
