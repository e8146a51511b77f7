// Order and completeness under load, while workers and nodes end.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect, next } from "../lib/clients.mjs";
import { startCluster } from "../lib/cluster.mjs";
import { startLoad } from "../lib/load.mjs";

for (const [app, rounds] of [
  ["counter.js", 50],
  ["counter.py", 3],
]) {
  test(`${app}: events, effects and acks keep their order on every node`, async (t) => {
    const cluster = await startCluster(t, 3);
    await cluster.worker(app, [cluster.nodes[1]]);
    const load = await startLoad(t, cluster.nodes);
    await load.progress(50);
    t.diagnostic(await load.finish());
  });

  for (const [signal, exit] of [
    ["SIGTERM", 0],
    ["SIGKILL", "SIGKILL"],
  ]) {
    test(`${app}: clients notice nothing of ${rounds} workers that get ${signal}`, async (t) => {
      const cluster = await startCluster(t, 3);
      let serving = await cluster.worker(app, [cluster.nodes[0]]);
      const load = await startLoad(t, cluster.nodes);
      for (let round = 1; round <= rounds; round++) {
        // The load would slow down the start of the process. It is back before the signal.
        load.pause();
        const successor = await cluster.worker(app, [cluster.nodes[round % 3]]);
        load.resume();
        await load.progress(3);
        assert.equal(await serving.stop(signal), exit, serving.output);
        await load.progress();
        serving = successor;
      }
      t.diagnostic(await load.finish());
      assert.equal(load.workers.size, rounds + 1);
    });

    test(`${app}: clients of other nodes notice nothing when the worker's node gets ${signal}`, async (t) => {
      const cluster = await startCluster(t, 3, { "cluster.lease": "6s" });
      await cluster.worker(app);
      const links = await Promise.all(cluster.nodes.map((node) => node.metric("flotilla_workers")));
      const linked = cluster.nodes[links.indexOf(1)];
      const load = await startLoad(
        t,
        cluster.nodes.filter((node) => node !== linked),
      );
      await load.progress(10);
      await linked.stop(signal);
      await load.progress(10);
      t.diagnostic(await load.finish());
    });
  }
}

test("with redeliver, the next worker answers an event whose handler was waiting at kill -9", async (t) => {
  const cluster = await startCluster(t, 1, { "gateway.redeliver": true });
  const first = await cluster.worker("counter.js");
  const client = await connect(t, cluster.nodes[0].url);
  const answer = ask(client, "wait for signal");
  await next(client, "waiting");
  const second = await cluster.worker("counter.js");
  await Promise.all([next(client, "waiting"), first.stop("SIGKILL")]);
  second.child.kill("SIGUSR2");
  assert.equal(await answer, second.pid);
});
