// A worker's calls keep their order when it changes its link, and wait only if the old node can still commit older ones.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { Deployment } from "../../cluster-tests/js/lib/deployment.mjs";
import { pause } from "../../cluster-tests/js/lib/pause.mjs";
import { connect } from "./lib/clients.mjs";
import { PATIENT, path, until, untilWorkers, within } from "./lib/cluster.mjs";
import { rawWorker } from "./lib/raw-worker.mjs";

/** No wait of a test lasts until such a node is declared dead. */
const LONG_LEASE = { "cluster.lease": "10m", "raft.replace_voter_after": "10m" };

/** The protocol lets a worker leave `reset` out. */
const WITHOUT_RESET = {};

const emit = (worker, value) => worker.send(["emit", "/", [], [], ["value", value], 0, 0, 0, 0]);

/** The `sick` node is a learner, so that its faults cause no election. `other` serves the client that gets `values`. */
async function startSite(t, settings) {
  const site = new Deployment(t);
  t.after(() => t.error && site.saveLogs(path("../target/link-order")));
  await site.planNodes(2, { ...PATIENT, apps: "gateway", ...LONG_LEASE, ...settings }, 1);
  await site.useMachines();
  for (const { machine } of site.nodes) machine.skipRealSyncs();
  await site.startNodes();
  const [healthy, sick] = site.nodes;
  const other = await rawWorker(t, site, healthy);
  const values = [];
  const client = await connect(t, healthy.url);
  client.on("value", (value) => values.push(value));
  const old = await rawWorker(t, site, sick, { name: "ann", lease: true });
  await untilWorkers(site.nodes, 2);
  const untilValue = (value) =>
    until(
      `the value ${value}`,
      () => values.includes(value),
      () => values,
    );
  return {
    site,
    sick,
    old,
    values,
    untilValue,
    relink: ({ welcome }, hello = { reset: false }) =>
      rawWorker(t, site, healthy, { name: "ann", replaces: welcome.link, ...hello }),
    cut: (rule = "dropped") => site.network.block(() => true, rule),
    /** Gives the emits of all other links the time to overtake. */
    async passOtherEmit() {
      emit(other, "other");
      await untilValue("other");
    },
  };
}

describe("a worker's new link", { concurrency: 3 }, () => {
  for (const [name, settings, breaksLink] of [
    ["a link that the old node still has", {}, false],
    ["a broken link, with placement", { "gateway.placement": "single" }, true],
  ]) {
    test(`waits for the uncommitted emits of ${name}`, async (t) => {
      const { old, values, relink, cut, passOtherEmit, untilValue } = await startSite(t, settings);
      const repair = await cut();
      emit(old, 1);
      emit(old, 2);
      if (breaksLink) old.ws.close();
      emit(await relink(old), 3);
      await passOtherEmit();
      await repair();
      await untilValue(3);
      assert.deepEqual(values, ["other", 1, 2, 3]);
    });
  }

  test("waits for a node behind a firewall that refuses connections, if the worker saw no reset", async (t) => {
    const { site, old, values, relink, cut, passOtherEmit, untilValue } = await startSite(t);
    const repair = await cut("refused");
    await site.nodes[0].until("the lost link", () => site.nodes[0].output.includes("lost the link to the peer"));
    emit(old, 1);
    emit(await relink(old), 2);
    await passOtherEmit();
    await repair();
    await untilValue(2);
    assert.deepEqual(values, ["other", 1, 2]);
  });

  test("waits if a node gives its stream up during a partition, and the worker does not say what it saw", async (t) => {
    const { sick, old, values, relink, cut, passOtherEmit, untilValue } = await startSite(t, {
      "cluster.stall_grace": "10m",
    });
    const repair = await cut();
    await sick.until("the lost link", () => sick.output.includes("lost the link to the peer"));
    // The close of the old stream arrives before a new stream.
    await pause(sick.process.child);
    emit(old, 1);
    emit(await relink(old, WITHOUT_RESET), 2);
    await repair();
    await passOtherEmit();
    sick.process.child.kill("SIGCONT");
    await untilValue(2);
    assert.deepEqual(values, ["other", 1, 2]);
  });

  test("passes its wait and its emits on, if it is replaced too", async (t) => {
    const { old, values, relink, cut, passOtherEmit, untilValue } = await startSite(t);
    const repair = await cut();
    emit(old, 1);
    const second = await relink(old);
    emit(second, 2);
    emit(second, 3);
    emit(await relink(second), 4);
    await passOtherEmit();
    await repair();
    await untilValue(4);
    assert.deepEqual(values, ["other", 1, 2, 3, 4]);
  });

  test("follows the emits that a paused node has not read yet", async (t) => {
    const { sick, old, values, relink, passOtherEmit, untilValue } = await startSite(t);
    await pause(sick.process.child);
    emit(old, 1);
    emit(old, 2);
    emit(await relink(old), 3);
    await passOtherEmit();
    sick.process.child.kill("SIGCONT");
    await untilValue(3);
    assert.deepEqual(values, ["other", 1, 2, 3]);
  });

  test("follows the emits that a busy node has not read yet, whose close counts as no loss", async (t) => {
    const { site, sick, old, values, cut, passOtherEmit, untilValue } = await startSite(t);
    const repair = await cut();
    // A node stops reading from a worker that has this many uncommitted changes.
    old.send(...Array(4096).fill(["emit", "/", ["empty"], [], ["filler"], 0, 0, 0, 0]));
    emit(old, 1);
    old.ws.close();
    let next;
    await new Promise((onHelloSent) => {
      next = rawWorker(t, site, sick, { name: "ann", replaces: old.welcome.link }, { onHelloSent });
    });
    await passOtherEmit();
    await repair();
    emit(await next, 2);
    await untilValue(2);
    assert.deepEqual(values, ["other", 1, 2]);
    assert.equal(await sick.metric("flotilla_workers_lost_total"), 0);
  });

  test("goes on when the old node is declared dead", async (t) => {
    const { site, sick, old, values, relink, cut, untilValue } = await startSite(t, { "cluster.lease": "4s" });
    const repair = await cut();
    emit(old, 1);
    const next = await relink(old);
    emit(next, 2);
    await untilValue(2);
    await repair();
    await sick.until("the end of the incarnation", () => sick.output.includes("registers again"));
    await site.untilReady(sick);
    emit(next, 3);
    await untilValue(3);
    assert.deepEqual(values, [2, 3]);
    assert.doesNotMatch(site.nodes[0].output, /goes on before/);
  });

  // The proxy in front of a killed node accepts connections, as does the one of a container.
  for (const proof of ["refuses connections", "has reset the link", "has closed its streams"]) {
    test(`does not wait for a killed node that ${proof}`, async (t) => {
      const { site, sick, old, relink, cut, untilValue } = await startSite(t);
      await sick.stop("SIGKILL");
      const reset = proof === "has reset the link";
      if (proof === "refuses connections") await cut("refused");
      emit(await relink(old, reset ? { reset } : WITHOUT_RESET), 1);
      await untilValue(1);
      assert.doesNotMatch(site.nodes[0].output, /declaring a node dead/);
    });
  }

  test("begins only when a stopping node has committed the emits that followed the handover", async (t) => {
    const { sick, old, cut, passOtherEmit, untilValue } = await startSite(t);
    sick.process.child.kill("SIGTERM");
    await old.take("stopping");
    await old.release();
    const repair = await cut();
    emit(old, 1);
    const closed = once(old.ws, "close");
    old.ws.close();
    await sick.until("the end of the link", () => sick.output.includes("worker has left"));
    await passOtherEmit();
    assert.equal(old.ws.readyState, old.ws.CLOSING);
    await repair();
    await within("the close", closed);
    await untilValue(1);
  });
});
