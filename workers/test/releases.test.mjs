// Workers and nodes of each release beside those of today, in one cluster and under load.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { cpSync, mkdirSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { Cluster, FLOTILLA, path } from "./lib/cluster.mjs";
import { startLoad } from "./lib/load.mjs";

/** The releases that have workers, and their commits. */
const RELEASES = { "0.1.1": "da1669d1", "0.1.2": "b0d1682f" };

const output = (program, ...args) => execFileSync(program, args, { encoding: "utf8" }).trim();

/** Unpacks the release's packages and test applications. Returns its folder `workers`. */
function unpackRelease(commit, directory) {
  const archive = execFileSync("git", ["archive", commit, "workers"], { cwd: path(".."), maxBuffer: 2 ** 26 });
  execFileSync("tar", ["-x", "-C", directory], { input: archive });
  const workers = join(directory, "workers");
  // The released package is found first, and its dependencies one folder above.
  mkdirSync(join(workers, "node_modules/@flotilla"), { recursive: true });
  cpSync(join(workers, "node"), join(workers, "node_modules/@flotilla/socket.io"), { recursive: true });
  symlinkSync(path("node_modules"), join(directory, "node_modules"));
  return workers;
}

const cases = Object.entries(RELEASES).flatMap((release) =>
  ["counter.js", "counter.py"].map((app) => [...release, app]),
);

for (const [release, commit, app] of cases) {
  test(`${app}: workers of ${release} and current ones take turns at nodes of both versions`, async (t) => {
    const cluster = new Cluster([output(path("../cluster-tests/released/binary.sh"), commit), FLOTILLA, FLOTILLA]);
    t.after(() => cluster.stop());
    await cluster.start(3);
    const [releasedNode, currentNode] = cluster.nodes;
    const { members } = await currentNode.status();
    const [, current] = output(FLOTILLA, "--version").split(" ");
    assert.deepEqual(members.map(({ version }) => version).sort(), [release, current, current].sort());

    const released = unpackRelease(commit, cluster.directory);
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
    ];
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
