// With `cluster.stall_grace`, a node outlives its lease: a stall costs nothing, and a death fails no call.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Deployment } from "../lib/deployment.mjs";
import { pause } from "../lib/pause.mjs";
import { ask, connect } from "../lib/clients.mjs";
import { PATIENT, path, untilWorkers } from "../lib/cluster.mjs";

const LEASE_MS = 3000;
const SETTINGS = {
  ...PATIENT,
  apps: "gateway",
  "cluster.lease": `${LEASE_MS}ms`,
  "cluster.stall_grace": "1h",
  "raft.election_timeout_max": "1500ms",
  "gateway.prefer_own_workers": true,
};
const DEATH = /declaring a node dead/;

/** Three voters. `hasCables` lets the test cut their links. */
async function startSite(t, role, { settings = {}, hasCables = false } = {}) {
  const site = new Deployment(t);
  t.after(() => t.error && site.saveLogs(path("../target/stall-grace")));
  await site.planNodes(3, { ...SETTINGS, ...settings });
  if (hasCables) await site.useMachines();
  await site.startNodes();
  let leader;
  await site.until("a leader", async () => (leader = (await site.nodes[0].status()).leader));
  const victim = site.nodes.find(({ id }) => (id === leader) === (role === "leader"));
  return { site, victim, healthy: site.without(victim)[0] };
}

/** Gives each of the nodes a worker and a client. */
async function addClients(t, site, nodes) {
  await Promise.all(nodes.map((node) => site.addWorker(path("test/apps/stall-calls.js"), { nodes: [node] })));
  await untilWorkers(site.nodes, nodes.length);
  const clients = await Promise.all(nodes.map(({ url }) => connect(t, url)));
  return clients.map((client) => {
    const heard = [];
    client.on("noted", (text) => heard.push(text)).on("question", (ack) => ack(true));
    return Object.assign(client, { heard });
  });
}

const hasDeath = (site) => site.nodes.some(({ output }) => DEATH.test(output));

/** Each resolves to the function that ends the stall. */
const STALLS = {
  async pause(_, { process }) {
    await pause(process.child);
    return () => process.child.kill("SIGCONT");
  },
  cut: (site, victim) => site.network.block(({ from, to }) => from === victim || to === victim, "dropped"),
};

describe("with a stall grace", { concurrency: 3 }, () => {
  for (const [stall, role, settings] of [
    ["pause", "follower", { "recovery.max_age": "5m" }],
    ["pause", "leader", {}],
    ["cut", "follower", {}],
    ["cut", "leader", { "recovery.max_age": "5m" }],
  ]) {
    test(`a ${stall} of the ${role} beyond its lease costs no client, event, broadcast or ack`, async (t) => {
      const { site, victim, healthy } = await startSite(t, role, { settings, hasCables: stall === "cut" });
      const clients = await addClients(t, site, [victim, healthy]);
      const notes = [];
      const send = (stage) => clients.map((it, at) => (notes.push(`${stage} ${at}`), ask(it, "note", notes.at(-1))));

      const end = await STALLS[stall](site, victim);
      const sent = send("early");
      const calls = ["acks", "fetch"].map((name) => ask(clients[1], "call", name, 600_000));
      await delay(LEASE_MS + 2000);
      if (stall === "cut") await victim.until("the fence", () => victim.output.includes("has lost its lease"));
      sent.push(...send("late"));
      await end();
      await Promise.all(sent);

      await site.until("all broadcasts", () => clients.every(({ heard }) => heard.length >= notes.length));
      assert.deepEqual(clients[0].heard.toSorted(), notes.toSorted());
      assert.deepEqual(clients[1].heard, clients[0].heard);
      assert.equal(await calls[1], 2);
      assert.equal(await calls[0], 2);
      assert.ok(clients.every(({ connected }) => connected));
      assert.ok(!hasDeath(site));
    });
  }

  for (const role of ["follower", "leader"]) {
    test(`the ${role} of a busy cluster, whose entries replace the heartbeats, has its whole grace`, async (t) => {
      const graceMs = 8000;
      const settings = {
        "cluster.stall_grace": `${graceMs}ms`,
        "raft.heartbeat_interval": "600ms",
        "raft.election_timeout_min": "1200ms",
      };
      const { site, victim, healthy } = await startSite(t, role, { settings });
      const [client] = await addClients(t, site, [healthy]);
      const emits = setInterval(() => client.emit("note", "busy", () => {}), 20);
      t.after(() => clearInterval(emits));
      await delay(graceMs);
      const end = await STALLS.pause(site, victim);
      await delay(LEASE_MS + 2500);
      end();
      assert.ok(!hasDeath(site));
    });
  }

  test("logins wait at once for a node whose connections are reset, and whose address is gone", async (t) => {
    const { site, victim, healthy } = await startSite(t, "follower", { hasCables: true });
    await addClients(t, site, [victim, healthy]);
    const before = healthy.output.length;
    await STALLS.cut(site, victim);
    await site.network.breakLinks(({ from, to }) => from === victim || to === victim);
    await healthy.until("the lost link", () => healthy.output.includes("lost the link to the peer", before));
    await connect(t, healthy.url);
    await healthy.until("the end of the wait", () => healthy.output.includes("new sockets go on before"));
  });

  test("a silent node delays no login, and calls complete without it before their timeout", async (t) => {
    const { site, victim, healthy } = await startSite(t, "follower");
    const [, client] = await addClients(t, site, [victim, healthy]);
    const before = healthy.output.length;
    await STALLS.pause(site, victim);
    await healthy.until("the lost link", () => healthy.output.includes("lost the link to the peer", before));

    // A busy machine can miss the last moment of a call. Without the feature, each attempt fails.
    const completes = (name) => site.until(name, async () => (await ask(client, "call", name, 1000)) === 1);
    const push = async () => {
      const response = await fetch(`http://${healthy.addresses.push}/v1/ask`, {
        method: "POST",
        headers: { authorization: `Bearer ${site.key}` },
        body: JSON.stringify({ to: { everyone: true }, event: "question", timeout_ms: 1000 }),
      });
      const { answers, complete } = await response.json();
      return complete && answers.length === 1;
    };
    await Promise.all([completes("acks"), completes("fetch"), site.until("a complete ask", push)]);
    await connect(t, healthy.url);
    assert.doesNotMatch(healthy.output, /new sockets go on before/);
    assert.ok(!hasDeath(site));
  });

  for (const role of ["follower", "leader"]) {
    test(`a killed ${role} gets no grace`, async (t) => {
      const { site, victim } = await startSite(t, role);
      // Only a link that has worked can be refused.
      for (const node of site.nodes)
        await node.until("both links", () => node.output.split("the link to the peer is up").length > 2);
      await victim.stop("SIGKILL");
      await site.until("the death", () => hasDeath(site));
    });
  }

  test("a silent leader is declared dead when its grace has ended", async (t) => {
    const { site, victim, healthy } = await startSite(t, "leader", { settings: { "cluster.stall_grace": "2s" } });
    await STALLS.pause(site, victim);
    const state = async () => (await healthy.status()).members?.find(({ name }) => name === victim.id).state;
    await site.until("the death", async () => (await state()) === "down");
  });
});
