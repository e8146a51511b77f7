// The setting gateway.one_process. cluster-tests/js/packages/one-process.test.mjs deploys such an application.

import assert from "node:assert/strict";
import { test } from "node:test";
import { startCluster, until } from "../lib/cluster.mjs";
import { rawWorker } from "../lib/raw-worker.mjs";

/** Connects by polling, and then opens no further poll. */
async function connectAndSleep({ url }) {
  const address = `${url}/socket.io/?EIO=4&transport=polling`;
  const { sid } = JSON.parse((await (await fetch(address)).text()).slice(1));
  await fetch(`${address}&sid=${sid}`, { method: "POST", body: "40" });
  await (await fetch(`${address}&sid=${sid}`)).text();
}

for (const isOneProcess of [true, false]) {
  const start = (t) => startCluster(t, 1, { "gateway.one_process": isOneProcess });

  test(`with one_process = ${isOneProcess}, a shutdown ${isOneProcess ? "leaves" : "awaits"} a sleeping client`, async (t) => {
    const cluster = await start(t);
    const [node] = cluster.nodes;
    const worker = await rawWorker(t, cluster, node);
    await connectAndSleep(node);
    const [, , connection] = await worker.take("connect");
    worker.send(["close", connection, true], ["drain"]);
    const firstEnd = () => worker.frames.find(([kind]) => kind === "drained" || kind === "closed");
    assert.equal((await until("the end of the wait", firstEnd))[0], isOneProcess ? "drained" : "closed");
  });

  test(`with one_process = ${isOneProcess}, a second worker causes ${isOneProcess ? "a" : "no"} warning`, async (t) => {
    const cluster = await start(t);
    const [node] = cluster.nodes;
    const warnings = async () => (await node.status()).warnings.filter((text) => text.includes("one process"));
    const first = await rawWorker(t, cluster, node, { name: "first" });
    const untilListed = (states) =>
      until(states, async () => (await node.status()).workers.map(({ state }) => state).join() === states);
    await untilListed("alive");
    assert.deepEqual(await warnings(), []);
    assert.equal(await node.metric("flotilla_gateway_one_process"), Number(isOneProcess));

    await rawWorker(t, cluster, node, { name: "second" });
    await untilListed("alive,alive");
    assert.equal((await warnings()).length, Number(isOneProcess));
    assert.equal((await node.status()).degraded, false);
    await first.release();
    await untilListed("stopping,alive");
    assert.deepEqual(await warnings(), []);
  });
}
