// The log and the status are quiet during a planned restart, and ask for an operator when most nodes have lost their data.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { rmSync } from "node:fs";
import { test } from "node:test";
import { FLOTILLA, startCluster, until } from "../lib/cluster.mjs";

const ON_DISK = { "raft.durability": "os" };
const count = (text, pattern) => text.split("\n").filter((line) => pattern.test(line)).length;
const PLANNED_WARNING = /WARN.*(the peer|no leader)/;

async function logOfRollingRestart(cluster) {
  const processes = [...cluster.nodes];
  for (const node of [...cluster.nodes]) {
    assert.equal(await node.stop("SIGTERM"), 0);
    processes.push(await cluster.resume(node));
  }
  return processes.map((node) => node.output).join("");
}

test("a rolling restart causes no warning about links or the leader, but a crash does", async (t) => {
  const cluster = await startCluster(t, 3, ON_DISK);
  const log = await logOfRollingRestart(cluster);
  assert.match(log, /leadership handed over/);
  assert.doesNotMatch(log, PLANNED_WARNING);

  const [first, second] = cluster.nodes;
  await first.until("all links", async () => (await first.metric("flotilla_peers_up")) === 2);
  await second.stop("SIGKILL");
  await first.until("the warning", () => /WARN.*lost the link to the peer/.test(first.output));
});

test("nodes without data ask for an operator, and the way out that they name works", async (t) => {
  const cluster = await startCluster(t, 3, { ...ON_DISK, "cluster.lease": "4s" });
  const leader = (await cluster.nodes[0].status()).leader;
  const survivor = cluster.nodes.find((node) => node.settings["node.name"] === leader);
  const stopOthers = async () => {
    const others = cluster.nodes.filter((node) => node.settings["node.name"] !== leader);
    await Promise.all(others.map((node) => node.stop("SIGKILL")));
    for (const node of others) rmSync(node.settings.data_dir, { recursive: true });
    return others;
  };
  for (const node of await stopOthers()) {
    // This node never becomes ready.
    cluster.resume(node, { "cluster.bootstrap_expect": 3 }).catch(() => {});
    await until("the addresses", () => cluster.nodes.every((it) => it.addresses));
  }
  for (const node of cluster.nodes) {
    await node.until("the request", () => /WARN.*the cluster needs an operator/.test(node.output));
    const problems = (await node.status()).problems.join("\n");
    assert.match(
      problems,
      /needs an operator.*flotilla recover.*docs\/operations\/docker-and-kubernetes.md#lost-volumes/,
    );
    assert.doesNotMatch(problems, /flotilla remove/);
  }
  for (const { output } of cluster.nodes) {
    assert.equal(count(output, /the cluster needs an operator/), 1);
    assert.ok(count(output, /could not change the membership/) <= 2, "at most once for each empty node");
  }

  await survivor.stop("SIGKILL");
  const others = await stopOthers();
  execFileSync(FLOTILLA, ["recover", "--data-dir", survivor.settings.data_dir]);
  for (const node of [survivor, ...others]) await cluster.resume(node);
  for (const node of cluster.nodes)
    await node.until("no problem", async () => (await node.status()).problems.length === 0);
});
