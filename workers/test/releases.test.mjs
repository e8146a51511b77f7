// Workers and nodes of each release beside those of today, in one cluster and under load.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { Cluster, FLOTILLA, until } from "./lib/cluster.mjs";
import { startLoad } from "./lib/load.mjs";
import { RELEASES, hasSources, isSelected, releasedProgram, unpackRelease } from "./lib/releases.mjs";

const WITH_WORKERS = Object.keys(RELEASES).filter((release) => release !== "0.1.0" && isSelected(release));

/** Older releases get two turns, which pair each worker with the other version's node. `make upgrades-test` runs all. */
const getsAllTurns = (release) => process.env.ALL_TURNS === "1" || Object.keys(RELEASES).slice(-2).includes(release);

const output = (program, ...args) => execFileSync(program, args, { encoding: "utf8" }).trim();

const cases = WITH_WORKERS.flatMap((release) => ["counter.js", "counter.py"].map((app) => [release, app]));

for (const [release, app] of cases) {
  test(`${app}: workers of ${release} and current ones take turns at nodes of both versions`, async (t) => {
    const program = releasedProgram(t, release);
    if (!program || !hasSources(t, release)) return;
    const cluster = new Cluster([program, FLOTILLA, FLOTILLA]);
    t.after(() => cluster.stop());
    await cluster.start(3);
    const [releasedNode, currentNode] = cluster.nodes;
    const [, current] = output(FLOTILLA, "--version").split(" ");
    const versions = async () => String((await currentNode.status()).members.map(({ version }) => version).sort());
    await until(
      "all versions",
      async () => (await versions()) === String([release, current, current].sort()),
      versions,
    );

    const released = unpackRelease(release, cluster.directory);
    async function startReleased(node) {
      const worker = cluster.spawn(join(released, "test/apps", app), [node], { PYTHONPATH: join(released, "python") });
      await worker.until("a linked worker", () => /^ready$/m.test(worker.output));
      return worker;
    }
    const startCurrent = (node) => cluster.worker(app, [node]);

    let serving = await startReleased(releasedNode);
    const load = await startLoad(t, cluster.nodes);
    const steps = [
      [startReleased, currentNode, "SIGTERM"],
      [startCurrent, releasedNode, "SIGKILL"],
      [startReleased, currentNode, "SIGKILL"],
      [startCurrent, releasedNode, "SIGTERM"],
      [startReleased, releasedNode, "SIGTERM"],
    ].slice(0, getsAllTurns(release) ? undefined : 2);
    for (const [start, node, signal] of steps) {
      load.pause();
      const successor = await start(node);
      load.resume();
      await load.progress(5);
      assert.equal(await serving.stop(signal), signal === "SIGTERM" ? 0 : signal, serving.output);
      await load.progress(5);
      serving = successor;
    }
    t.diagnostic(await load.finish());
    assert.equal(load.workers.size, steps.length + 1);
  });
}
