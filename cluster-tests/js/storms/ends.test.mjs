// Many connections end at once, so that their node reports the ends in batches.

import assert from "node:assert/strict";
import { test } from "node:test";
import { startCluster, untilWorkers } from "../../../workers/test/lib/cluster.mjs";
import { pause } from "../../../workers/test/lib/pause.mjs";
import { until, within } from "../lib/until.mjs";
import { SETTINGS, note, ok } from "../push/push.mjs";
import { LightClient } from "./light-client.mjs";
import { portOf, range, startWorker, tokenOf } from "./setups.mjs";

/** Several times the 64 ends that a node proposes at once. */
const CLIENTS = 240;

test("after many connections have ended at once", async (t) => {
  // With this lease, only the node itself can end its sockets.
  const lease = { "cluster.lease": "2m", "raft.replace_voter_after": "10m" };
  const cluster = await startCluster(t, 3, {
    ...SETTINGS,
    ...lease,
    apps: "gateway",
    "namespaces./.recovery.max_age": "5m",
  });
  const [node, ...others] = cluster.nodes;
  await Promise.all([node, others[0]].map((host) => startWorker(cluster, host)));
  await untilWorkers(cluster.nodes, 2);
  const clients = range(CLIENTS).map((at) => new LightClient({ token: tokenOf(`u${at}`) }));
  t.after(() => clients.forEach((client) => client.cut()));
  const forAll = (act) => within("all clients", Promise.all(clients.map(act)));
  const detached = () => others[0].metric("flotilla_detached_sockets");

  /** Nothing is committed until `meanwhile` has run, so most ends still wait then. @param {() => Promise<unknown>} meanwhile */
  async function cutAll(meanwhile) {
    await Promise.all(others.map(({ child }) => pause(child)));
    for (const client of clients) client.cut();
    await node.until("the ends", async () => (await node.metric("flotilla_connections")) === 0);
    const result = meanwhile();
    for (const { child } of others) child.kill("SIGCONT");
    return result;
  }

  async function emitToAll() {
    const received = forAll((client) => new Promise((resolve) => (client.onEvent = resolve)));
    await Promise.all([ok(node, "emit", note({ everyone: true }, 1)), received]);
  }

  await forAll((client) => client.connect(portOf(node)));
  await forAll((client, at) => client.ask(["login", `name ${at}`]));
  await emitToAll();

  await t.test("the clients recover at once with socket.data, at the same node and at another", async () => {
    await cutAll(() => forAll((client, at) => client.connect(portOf(at % 3 ? node : others[0]))));
    assert.equal(clients.filter(({ connected, recovered }) => connected && recovered).length, CLIENTS);
    assert.deepEqual(
      await forAll((client) => client.ask(["name"])),
      range(CLIENTS).map((at) => [`name ${at}`]),
    );
    await emitToAll();
    assert.equal(await detached(), 0);
  });

  await t.test("SIGTERM leaves no connected socket behind", async () => {
    assert.equal(await cutAll(() => node.stop("SIGTERM")), 0);
    await until("only detached sockets", async () => (await detached()) === CLIENTS, detached);
    assert.equal((await ok(others[0], "sockets", { to: { everyone: true } })).total, 0);
  });
});
