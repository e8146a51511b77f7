// Missing, stalled and unauthorised workers.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { path, startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";
import { startLoad } from "../lib/load.mjs";

/** Sends 100 MB, half of it by polling. Resolves to the promises of the acks when the node has stopped reading. */
async function flood(node, clients) {
  const text = "x".repeat(100_000);
  const acks = clients.flatMap((client) => Array.from({ length: 500 }, () => client.emitWithAck("measure", text)));
  await until(
    "paused clients",
    async () => (await node.metric("flotilla_worker_paused_connections")) === clients.length,
  );
  return acks;
}

test("without a worker, clients stay, their events wait, and new clients get an error and try again", async (t) => {
  const cluster = await startCluster(t, 3, { "gateway.no_worker_timeout": "3s" });
  const worker = await cluster.worker("counter.js");
  await untilWorkers(cluster.nodes, 1);
  const load = await startLoad(t, cluster.nodes);
  await load.progress(5);
  await worker.stop("SIGKILL");
  const newcomers = cluster.nodes.map(({ url }, at) =>
    open(t, url, { reconnection: true, transports: [at ? "websocket" : "polling"] }),
  );
  await Promise.all(newcomers.map((client) => next(client, "connect_error")));
  const connected = newcomers.map((client) => next(client, "connect"));
  await cluster.worker("counter.js");
  await Promise.all(connected);
  await load.progress(5);
  await load.finish();
});

for (const [state, signal, resume] of [
  ["stands still", "SIGSTOP", (_cluster, worker) => worker.child.kill("SIGCONT")],
  ["is missing", "SIGKILL", (cluster) => cluster.worker("counter.js")],
]) {
  test(`while the worker ${state}, the node holds clients back instead of storing their events`, async (t) => {
    const cluster = await startCluster(t, 1);
    const [node] = cluster.nodes;
    const worker = await cluster.worker("counter.js");
    const clients = [await connect(t, node.url), await connect(t, node.url, { transports: ["polling"] })];
    await Promise.all(clients.map((client) => ask(client, "enter")));
    const before = node.residentMiB();
    worker.child.kill(signal);
    const acks = await flood(node, clients);
    // Each request gives a node that still reads the time to do so.
    for (let i = 0; i < 100; i++) await node.status();
    const growth = node.residentMiB() - before;
    t.diagnostic(`the node grew by ${growth.toFixed(1)} MiB`);
    assert.ok(growth < 32, `the node grew by ${growth} MiB`);
    await resume(cluster, worker);
    for (const ack of acks) assert.equal(await within("an ack", ack), 100_000);
  });
}

for (const app of ["counter.js", "counter.py"]) {
  test(`${app}: invented namespaces are refused before the node creates them`, async (t) => {
    const cluster = await startCluster(t, 1);
    const [node] = cluster.nodes;
    await cluster.worker(app);
    for (let i = 0; i < 20; i++) {
      assert.equal((await next(open(t, `${node.url}/invented-${i}`), "connect_error")).message, "Invalid namespace");
    }
    // A namespace that exists refuses with the reason "middleware".
    assert.equal(await node.metric('flotilla_connects_refused_total{reason="invalid_namespace"}'), 20);
    assert.equal(await node.metric("flotilla_sockets"), 0);
  });

  test(`${app}: a wrong or missing setting ends the worker with the name of the setting`, async (t) => {
    const cluster = await startCluster(t, 1);
    for (const [env, message] of [
      [{ FLOTILLA_KEY: "not-the-key-of-this-cluster" }, /refused the key.*FLOTILLA_KEY.*gateway\.keys/],
      [{ FLOTILLA_KEY: "" }, /FLOTILLA_KEY.*gateway\.keys/],
      [{ FLOTILLA_URL: "", NODE_ENV: "production" }, /FLOTILLA_URL.*gateway\.address/],
      [{ FLOTILLA_URL: cluster.nodes[0].url.replace("http", "ws") }, /FLOTILLA_URL.*gateway\.address/],
    ]) {
      const worker = cluster.spawn(path(`test/apps/${app}`), cluster.nodes, env);
      assert.equal(await within("the end of the worker", worker.ended, () => worker.output), 1);
      assert.match(worker.output, message);
      assert.doesNotMatch(worker.output, /not-the-key/);
    }
  });
}
