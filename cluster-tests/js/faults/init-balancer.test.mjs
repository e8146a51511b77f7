// The HAProxy of `flotilla init` must not make a client depend on two nodes, and must tell a slow node from a silent one.

import assert from "node:assert/strict";
import { readdirSync, writeFileSync } from "node:fs";
import { get } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { ask, connect } from "../../../workers/test/lib/clients.mjs";
import { Process, startCluster, until } from "../../../workers/test/lib/cluster.mjs";
import { portReserver } from "../../../workers/test/lib/ports.mjs";
import { PATIENCE } from "../../../workers/test/lib/until.mjs";
import { HAPROXY, codeBlocks, haproxyConfig } from "../../../workers/test/lib/manual-configs.mjs";

/** Long enough for HAProxy to mark a node as down, if it took the fault for silence. */
const FAULT_MS = 8000;

/**
 * Keeps HAProxy from passing over a node that a busy machine has stalled. The other nodes would relay its clients.
 * A higher `fall` is not enough, because a node that fails its first check is down at once.
 */
function withPatientTimeouts(config) {
  const timeouts = /timeout (check|connect) .*/g;
  assert.equal(config.match(timeouts).length, 2);
  return config.replace(timeouts, `timeout $1 ${PATIENCE}ms`);
}

/** Three nodes with 30 clients behind HAProxy. `counts` has the sockets of each node. */
async function start(t, settings, adaptConfig = (config) => config) {
  // The first node starts without seeds. Unlike a node of `init`, it would then run consensus on the clients' threads.
  const cluster = await startCluster(t, 3, { apps: "relay", "raft.threads": 1, ...settings });
  const address = `127.0.0.1:${await (await portReserver(t))()}`;
  const nodes = cluster.nodes.map(({ addresses }, index) => ({ id: `n${index}`, addresses }));
  const file = join(cluster.directory, "haproxy.cfg");
  writeFileSync(file, adaptConfig(haproxyConfig("production", nodes, address)));
  const haproxy = new Process(HAPROXY, ["-db", "-n", "400", "-f", file]);
  t.after(() => haproxy.stop("SIGKILL"));
  await haproxy.until("a listening HAProxy", () => fetch(`http://${address}`).catch(() => false));

  const open = () => connect(t, `http://${address}`, { transports: ["polling", "websocket"] });
  const clients = await Promise.all(Array.from({ length: 30 }, open));
  await until("all upgrades", () => clients.every(({ io }) => io.engine.transport.name === "websocket"));
  const counts = await until("all sockets", async () => {
    const each = await Promise.all(cluster.nodes.map((node) => node.metric("flotilla_sockets")));
    return each.reduce((sum, count) => sum + count) === clients.length && each;
  });
  assert.ok(counts.every(Boolean), `${counts}`);
  return { cluster, clients, counts, open, haproxy };
}

/** Sends events as fast as the node reads them, at almost no cost for this process. Resolves to the connection. */
function flood(node) {
  const frame = (text) => Buffer.from([0x81, 0x80 + text.length, 0, 0, 0, 0, ...Buffer.from(text)]);
  const events = Buffer.concat(Array(4000).fill(frame('42["echo",1]')));
  const key = { "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA==", "sec-websocket-version": 13 };
  const headers = { connection: "upgrade", upgrade: "websocket", ...key };
  const request = get(`${node.url}/socket.io/?EIO=4&transport=websocket`, { headers });
  return new Promise((resolve, reject) =>
    request.on("error", reject).on("upgrade", (_, socket) => {
      const fill = () => {
        while (socket.write(events));
      };
      socket.on("drain", fill).on("data", (data) => data.includes('40{"sid"') && (fill(), resolve(socket)));
      socket.write(frame("40"));
    }),
  );
}

test("clients of one address spread over the nodes, and a dead node takes only its own", async (t) => {
  const { cluster, clients, counts, haproxy } = await start(t, {}, withPatientTimeouts);
  await cluster.nodes[2].stop("SIGKILL");
  const answers = await Promise.allSettled(
    clients.map((it) => (it.connected ? it.emitWithAck("echo", 1) : Promise.reject())),
  );
  const lost = clients.filter((_, index) => answers[index].status === "rejected").map((it) => it.disconnectReasons);
  assert.equal(lost.length, counts[2], `the nodes had ${counts} sockets, and these ended: ${lost}\n${haproxy.output}`);
});

test("HAProxy closes the clients of a silent node, and of no other", async (t) => {
  const settings = { "cluster.lease": "8s", "raft.durability": "os", "raft.snapshot_interval": 100, drain_delay: "1h" };
  // No client may notice a silent node by itself.
  const { cluster, clients, counts, open, haproxy } = await start(t, { ...settings, "engine.ping_interval": "1h" });
  const [node, ...others] = cluster.nodes;
  const readiness = async () => (await fetch(`http://${node.addresses.admin}/readyz`)).status;
  async function assertClosed(count) {
    await Promise.all(clients.filter((it) => it.connected).map((it) => ask(it, "echo", 1)));
    assert.equal(clients.filter((it) => !it.connected).length, count);
  }

  await t.test("pauses of 2 s, one after the other, close nobody", async () => {
    for (let pause = 0; pause < FAULT_MS / 2000; pause += 1) {
      node.child.kill("SIGSTOP");
      await delay(2000);
      node.child.kill("SIGCONT");
      await readiness();
    }
    await assertClosed(0);
  });

  await t.test("a snapshot closes nobody", async () => {
    const files = () => readdirSync(join(node.settings.data_dir, "snapshots")).filter((it) => it.endsWith(".snapshot"));
    const before = files();
    await until("a snapshot", async () => {
      await ask(clients[0], "increment", "count");
      return files().some((it) => !before.includes(it));
    });
    await assertClosed(0);
  });

  await t.test("a node at full CPU closes nobody", async () => {
    const floods = await Promise.all(Array.from({ length: 8 }, () => flood(node)));
    await delay(FAULT_MS);
    assert.ok(floods.every((it) => !it.destroyed));
    for (const socket of floods) socket.resetAndDestroy();
    await assertClosed(0);
  });

  await t.test("silent nodes lose their clients, and the node that lacks a quorum keeps its own", async () => {
    for (const other of others) other.child.kill("SIGSTOP");
    const silent = counts[1] + counts[2];
    await until("closed clients", () => clients.filter((it) => !it.connected).length >= silent);
    await until("a lost quorum", async () => (await readiness()) === 503);
    await delay(FAULT_MS);
    assert.equal(clients.filter((it) => !it.connected).length, silent, haproxy.output + node.output);
    for (const other of others) other.child.kill("SIGCONT");
    await until("a quorum", async () => (await readiness()) === 200);
    await assertClosed(silent);
  });

  await t.test("a node that drains keeps its clients, and gets no new ones", async () => {
    node.child.kill("SIGTERM");
    await until("a drain", async () => (await readiness()) === 503);
    await delay(FAULT_MS);
    await assertClosed(counts[1] + counts[2]);
    const before = await node.metric("flotilla_connections");
    // So many that the other nodes no longer have the fewest connections.
    for (let count = 0; count < clients.length * 2; count += 1) await open();
    assert.equal(await node.metric("flotilla_connections"), before);
  });

  await t.test("the manual's page leaves a load balancer that is silent itself", async () => {
    const client = await open();
    await until("the upgrade", () => client.io.engine.transport.name === "websocket");
    haproxy.child.kill("SIGSTOP");
    new Function("socket", codeBlocks("The generated HAProxy configuration")[0])(client);
    await until("the close", () => !client.connected);
  });
});
