// FLOTILLA_PREFERRED_NODE and the header Flotilla-Retry keep a client, its node and its worker on one machine.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Deployment } from "../lib/deployment.mjs";
import { connect } from "../lib/clients.mjs";
import { PATIENT, path, startCluster, untilWorkers } from "../lib/cluster.mjs";
import { rawWorker } from "../lib/raw-worker.mjs";

const APPS = [["user-list.js"], ["user_list.py"], ["user_list.py", { THREADS: "1" }]];

async function startSite(t, count) {
  const site = new Deployment(t);
  await site.planNodes(count, { ...PATIENT, apps: "gateway", "raft.durability": "os", "recovery.max_age": "2m" });
  await site.startNodes();
  return site;
}

async function addWorkers(site, values) {
  for (const [at, FLOTILLA_PREFERRED_NODE] of values.entries()) {
    const [file, env] = APPS[at];
    await site.addWorker(path(`test/apps/${file}`), {
      env: { ...env, FLOTILLA_APPLICATION: "users", FLOTILLA_PREFERRED_NODE },
    });
  }
  await untilWorkers(site.nodes, values.length);
}

describe("a preferred node", { concurrency: 2 }, () => {
  test("keeps its workers, and gets them back after a restart and a crash", async (t) => {
    const site = await startSite(t, 3);
    const [other, , own] = site.nodes;
    const untilAllAreBack = () => site.until("3 workers", async () => (await own.metric("flotilla_workers")) === 3);
    await addWorkers(site, [own.addresses.gateway, own.addresses.gateway, own.workersUrl]);
    assert.equal(await own.metric("flotilla_workers"), 3);

    for (const signal of ["SIGTERM", "SIGKILL"]) {
      const clients = [];
      const addClients = async () => {
        for (let user = 0; user < 12; user += 1) clients.push(await connect(t, other.url, { auth: { user } }));
      };
      if (signal === "SIGTERM") await addClients();
      assert.doesNotMatch(own.output, /worker has moved/);
      await own.stop(signal);
      await site.until("links at the other nodes", async () => {
        const counts = await Promise.all(site.running.map((node) => node.metric("flotilla_workers")));
        return counts[0] + counts[1] === 3;
      });
      await site.resume(own);
      await untilWorkers(site.nodes, 3);
      await addClients();
      await untilAllAreBack();
      assert.deepEqual(
        clients.flatMap((client) => client.disconnectReasons),
        [],
      );
    }
    site.assertNoError();
  });

  test("that FLOTILLA_URL lacks causes a warning, and the worker still links", async (t) => {
    const site = await startSite(t, 1);
    await addWorkers(site, ["127.0.0.1:1", "[no:address", "127.0.0.1"]);
    const warning = `on each machine to one of ${site.nodes[0].addresses.gateway}`;
    assert.deepEqual(
      site.workers.map(({ output }) => output.includes(warning)),
      [true, true, false],
    );
  });
});

test("only the single node without a worker refuses a handshake, and only if the balancer retries", async (t) => {
  const cluster = await startCluster(t, 3);
  const statuses = (headers) =>
    Promise.all(
      cluster.nodes.map(
        async ({ url }) => (await fetch(`${url}/socket.io/?EIO=4&transport=polling`, { headers })).status,
      ),
    );
  for (const [at, last] of [200, 503, 200].entries()) {
    await rawWorker(t, cluster, cluster.nodes[at]);
    await untilWorkers(cluster.nodes, at + 1);
    assert.deepEqual(await statuses({ "Flotilla-Retry": "1" }), [200, 200, last]);
    assert.deepEqual(await statuses(), [200, 200, 200]);
  }
  const counts = (name) => Promise.all(cluster.nodes.map((node) => node.metric(name)));
  assert.deepEqual(await counts("flotilla_worker_handshakes_passed_on_total"), [0, 0, 1]);
  // Operators may have alerts on these two, which a deployment must not fire.
  assert.deepEqual(await counts("flotilla_handshakes_refused_total"), [0, 0, 0]);
  assert.deepEqual(await counts("flotilla_worker_clients_turned_away_total"), [0, 0, 0]);
});
