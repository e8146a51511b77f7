// A node or a worker that stands still for a while must neither repeat events, nor run them late, nor lose clients without need.

import assert from "node:assert/strict";
import { join } from "node:path";
import { describe, test } from "node:test";
import { Deployment } from "../lib/deployment.mjs";
import { ask, connect, next } from "../lib/clients.mjs";
import { PATIENT, path, untilWorkers } from "../lib/cluster.mjs";

const APP = path("test/apps/noting.js");

/** The `sick` node is a learner, so that its faults cause no election. */
async function startSite(t, settings) {
  const site = new Deployment(t);
  t.after(() => t.error && site.saveLogs(path("../target/stalled-nodes")));
  const all = { ...PATIENT, apps: "gateway", "raft.durability": "fsync", "cluster.lease": "5s", ...settings };
  await site.planNodes(2, all, 1);
  await site.useMachines();
  for (const { machine } of site.nodes) machine.skipRealSyncs();
  await site.startNodes();
  return { site, healthy: site.nodes[0], sick: site.nodes[1] };
}

async function addWorker(site, node, env) {
  const worker = await site.addWorker(APP, { nodes: [node], env });
  await untilWorkers(site.nodes, site.workers.length);
  return worker;
}

const notesOf = ({ workers }) => workers.flatMap(({ output }) => output.match(/(?<=^note ).*/gm) ?? []);

/** Waits until the node is back, and has passed on all that it still had. */
async function untilCaughtUp(site, node) {
  await site.untilReady(node);
  await untilWorkers([node], site.workers.length);
  await site.until("no old socket", async () => (await node.metric("flotilla_sockets")) === 0);
  await site.until("no pending frame", async () => (await node.metric("flotilla_worker_pending_frames")) === 0);
}

describe("a stall", { concurrency: 3 }, () => {
  for (const place of ["sick", "healthy"]) {
    test(`a resumed node drops the old events of a recovered client, with its worker at the ${place} node`, async (t) => {
      const nodes = await startSite(t, { "recovery.max_age": "5m" });
      const { site, healthy, sick } = nodes;
      await addWorker(site, nodes[place]);
      const client = await connect(t, sick.url);
      await ask(client, "note", "first");
      if (place === "sick") await addWorker(site, healthy);

      sick.process.child.kill("SIGSTOP");
      await healthy.until("the death", () => healthy.output.includes("declaring a node dead"));
      client.emit("note", "old");
      client.io.uri = healthy.url;
      client.io.reconnection(true).engine.close();
      await next(client, "connect");
      assert.ok(client.recovered);
      await ask(client, "note", "new");
      sick.process.child.kill("SIGCONT");

      await sick.until("the loss of the worker", () => /worker is lost|registers again/.test(sick.output));
      await untilCaughtUp(site, sick);
      assert.deepEqual(notesOf(site), ["first", "new"]);
      assert.equal(await sick.metric("flotilla_drops_total"), 1);
    });
  }

  test("a node whose disk hangs does not repeat an event when it gives up the worker's node", async (t) => {
    const { site, healthy, sick } = await startSite(t, { "recovery.max_age": "5m" });
    const worker = await addWorker(site, healthy, { FLOTILLA_HANDOVER: "seamless" });
    const client = await connect(t, sick.url);

    await sick.machine.delaySyncs(Infinity, async () => {
      await ask(client, "note", "first");
      await site.until("the hang", () => sick.output.includes("the disk of n2 hangs"));
      // Such a node still applies entries, until an election needs its disk. The cut stops its log at a known place.
      const repair = await site.network.block(({ to }) => to === sick, "refused");
      client.emit("note", "once");
      await site.until("the event", () => worker.output.includes("note once"));
      await site.until("the end of the channel", () => sick.output.includes("lost the node of a worker"));
      await repair();
    });
    await untilCaughtUp(site, sick);
    assert.deepEqual(notesOf(site), ["first", "once"]);
  });

  /** Stops the owner of a connection while the other node relays a poll. */
  async function stopOwner(t, settings) {
    const { site, healthy, sick } = await startSite(t, { "cluster.lease": "20s", ...settings });
    await addWorker(site, healthy);
    const query = "/socket.io/?EIO=4&transport=polling";
    const { sid } = JSON.parse((await (await fetch(sick.url + query)).text()).slice(1));
    const relayed = (options) => fetch(`${healthy.url}${query}&sid=${sid}`, options).then((it) => it.text());
    const poll = relayed();
    await site.until("a relay", () => sick.metric("flotilla_relays_from_nodes"));

    const before = healthy.output.length;
    sick.process.child.kill("SIGSTOP");
    return { healthy, sick, relayed, poll, before };
  }

  test("a relay outlasts a pause that breaks the link to the owner", async (t) => {
    const { healthy, sick, relayed, poll, before } = await stopOwner(t, { "cluster.stall_grace": "8s" });
    const post = relayed({ method: "POST", body: "40" });
    await healthy.until("the lost link", () => healthy.output.includes("lost the link to the peer", before));
    // The pings of the relay can be half a second behind those of the link.
    await sick.pause(1);
    assert.equal(await post, "ok");
    assert.match(await poll, /^40\{"sid"/);
  });

  test("an asyncio worker moves its link before it has worked off a backlog", async (t) => {
    const { site, healthy, sick } = await startSite(t, { "cluster.lease": "20s" });
    const env = { FLOTILLA_PREFERRED_NODE: sick.workersUrl, RELIEF: join(site.directory, "relief") };
    const worker = await site.addWorker(path("test/apps/blocking_backlog.py"), { env });
    await untilWorkers(site.nodes, 1);
    const client = await connect(t, healthy.url);
    const numbers = Array.from({ length: 500 }, (_, number) => `${number}`);
    // A fast burst lets the turns grow. The backlog comes as a separate burst.
    for (const number of numbers) client.emit("unknown", number);
    await ask(client, "rest");
    for (const number of numbers) client.emit("work", number);
    await worker.until("a first event", () => worker.output.includes("done 0"));
    assert.equal(await sick.stop("SIGTERM"), 0);
    assert.match(sick.output, /worker has moved/);
    site.write("relief", "");
    await ask(client, "work", "last");
    await worker.until("the last event", () => worker.output.includes("done last"));
    assert.deepEqual(worker.output.match(/(?<=^done )\d+/gm), numbers);
  });
});
