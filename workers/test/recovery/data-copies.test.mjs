// `socket.data` and Python's sessions outlive the node of their client.

import assert from "node:assert/strict";
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ask, connect, next } from "../lib/clients.mjs";
import { startCluster, untilWorkers } from "../lib/cluster.mjs";
import { rawWorker } from "../lib/raw-worker.mjs";
import { cut, returnTo } from "../lib/returns.mjs";

const MAX_BYTES = 8192;
const RECOVERY = { "recovery.skip_middlewares": false, "recovery.max_bytes": MAX_BYTES };

const start = (t, count, settings) => startCluster(t, count, { ...RECOVERY, ...settings });

const entriesOf = (node) => node.metric("flotilla_raft_applied_index");
const usageOf = (node) => node.metric('flotilla_table_usage_ratio{table="data_copies"}');
const bytesOf = async (node) => Math.round((await usageOf(node)) * node.settings["recovery.max_bytes"]);
const untilBytes = (node, bytes) => node.until(`copies of ${bytes} bytes`, async () => (await bytesOf(node)) === bytes);
const sizeOf = (...values) => values.reduce((sum, value) => sum + JSON.stringify({ value }).length, 0);

/** Python's sessions also record what `connect` has written, and whether a later handler has removed it. */
const historyOf = (removed) => ({ "flotilla:removed": { ...removed, "flotilla:connect": { value: "0".repeat(16) } } });

for (const [app, workerDies, emptyData, notes] of [
  ["stored.js", true, "{}", {}],
  ["stored.py", false, JSON.stringify(historyOf({ value: null })), historyOf()],
]) {
  const bytesFor = (...values) => values.reduce((sum, value) => sum + JSON.stringify({ value, ...notes }).length, 0);
  test(`${app}: a socket recovers whole or not at all after a crash ${workerDies ? "with" : "without"} its worker`, async (t) => {
    const cluster = await start(t, 3);
    const [survivor, victim] = cluster.nodes;
    const worker = await cluster.worker(app, [workerDies ? victim : survivor]);
    await untilWorkers(cluster.nodes, 1);
    const logIn = () => connect(t, victim.url, { auth: { value: "login" } });
    const clients = await Promise.all(Array.from({ length: 6 }, logIn));
    const [changed, emptied, tooLarge, beyondTotal, shrunk, joined] = clients;
    await ask(changed, "store", "changed", null);
    await ask(emptied, "store", null, null);
    await ask(beyondTotal, "store", "x".repeat(9000), null);
    for (const client of [tooLarge, shrunk]) await ask(client, "store", "x".repeat(20_000), null);
    await untilBytes(victim, emptyData.length + bytesFor("changed", "login"));
    await ask(shrunk, "store", "login", null);
    await untilBytes(victim, emptyData.length + bytesFor("changed", "login", "login"));
    // Nothing waits for the data of these two, which is in the entries of the connect and of the join.
    const [newest] = await Promise.all([logIn(), ask(joined, "store", "joined", "lobby")]);
    clients.push(newest);
    const ends = clients.map((client) => next(client, "disconnect"));
    await Promise.all([victim.stop("SIGKILL"), workerDies && worker.stop("SIGKILL"), ...ends]);
    if (workerDies) await cluster.worker(app, [survivor]);

    await returnTo(changed, survivor, { isBanned: true });
    // Python's session loses a key that `connect` no longer writes.
    const auth = app.endsWith(".py") ? { value: "login" } : {};
    await Promise.all(clients.map((client) => returnTo(client, survivor, auth)));
    const values = await Promise.all(clients.map((client) => (client.recovered ? ask(client, "load") : "new socket")));
    assert.deepEqual(values, ["changed", "nothing", "new socket", "new socket", "login", "joined", "login"]);
    for (const cure of [/gateway.max_data_bytes/g, /raise recovery.max_bytes/g])
      assert.equal(victim.output.match(cure).length, 1);
  });
}

test("changes are coalesced, and a broken connection restores the exact data", async (t) => {
  const cluster = await start(t, 1);
  const [node] = cluster.nodes;
  await cluster.worker("stored.js");
  const client = await connect(t, node.url, { auth: { value: "login" } });
  assert.equal(await bytesOf(node), sizeOf("login"));
  const before = await entriesOf(node);
  await ask(client, "store", "joined", "lobby");
  assert.deepEqual([await bytesOf(node), await entriesOf(node)], [sizeOf("joined"), before + 1]);

  const began = performance.now();
  for (let count = 1; count <= 50; count += 1) await ask(client, "store", "x".repeat(count), null);
  await untilBytes(node, sizeOf("x".repeat(50)));
  // A slow machine only raises this bound.
  assert.ok((await entriesOf(node)) <= before + 2 + (performance.now() - began) / 1000);

  for (const value of [null, "last"]) {
    await ask(client, "store", value, null);
    const expected = await ask(client, "load");
    await cut(client);
    await returnTo(client, node);
    assert.deepEqual([client.recovered, await ask(client, "load")], [true, expected]);
  }
});

test("data beyond the node's budget loses its copy, and holds no other data back", async (t) => {
  const cluster = await start(t, 1, { "gateway.max_data_bytes": 2 ** 19, "recovery.max_bytes": 2 ** 19 });
  const [node] = cluster.nodes;
  const onConnect = (number) => [
    ["data", number, { value: "login" }],
    ["accept", number],
  ];
  const worker = await rawWorker(t, cluster, node, {}, { onConnect });
  await Promise.all([connect(t, node.url), connect(t, node.url)]);
  const [large, small] = worker.sockets.values();
  worker.send(["data", large, { value: "x".repeat(450_000) }], ["data", small, { value: "changed" }]);
  await untilBytes(node, sizeOf("changed"));
  await node.until("the cure", () => node.output.includes("change it less often"));

  const warnings = async () => (await node.status()).warnings.filter((text) => text.includes("is not copied"));
  await node.until("a warning of the status", async () => (await warnings()).length > 0);
  assert.match((await warnings())[0], /for 1 of the sockets of n1.*change it less often/);
  assert.equal((await node.status()).degraded, false);
  worker.send(["data", large, { value: "small" }]);
  await node.until("the end of the warning", async () => (await warnings()).length === 0);
});

test("a small change of large data writes little, also if its reply goes through the log", async (t) => {
  const cluster = await start(t, 3, { "raft.durability": "os", "recovery.max_bytes": 2 ** 20 });
  const [ofWorker, ofClient, other] = cluster.nodes;
  await cluster.worker("stored.js", [ofWorker]);
  await untilWorkers(cluster.nodes, 1);
  const value = Array.from({ length: 2000 }, (_, number) => number).join();
  const client = await connect(t, ofClient.url, { auth: { value } });
  const folder = other.settings.data_dir;
  const files = () => readdirSync(folder, { recursive: true }).filter((name) => name.endsWith(".wal"));
  const logBytes = () => files().reduce((sum, name) => sum + statSync(join(folder, name)).size, 0);
  const touch = async () => {
    const before = await bytesOf(ofClient);
    await ask(client, "touch");
    await other.until("a write of the copy", async () => (await bytesOf(other)) > before);
  };
  await touch();
  const before = logBytes();
  await touch();
  await touch();
  const written = logBytes() - before;
  assert.ok(written > 0 && written < value.length / 2, `${written} bytes`);

  await Promise.all([ofClient.stop("SIGKILL"), next(client, "disconnect")]);
  await returnTo(client, other);
  assert.deepEqual([client.recovered, await ask(client, "load")], [true, value]);
});
