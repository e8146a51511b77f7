// From five nodes on, the leader sends its log on further threads.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { availableParallelism } from "node:os";
import { dirname } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { startCluster } from "../../../workers/test/lib/cluster.mjs";
import { threadsNamed } from "../../../workers/test/lib/usage.mjs";
import { until } from "../lib/until.mjs";
import { CONSENSUS_THREAD } from "../storms/setups.mjs";

const GROWTH = fileURLToPath(new URL("../../compare/growth.py", import.meta.url));

/** The benchmark fails if a message is missing or doubled. Its bursts make large log entries. */
async function benchmark(...flags) {
  const small = ["--clients=100", "--rounds=1", "--bytes=8000"];
  return (await promisify(execFile)("python3", [GROWTH, ...small, ...flags])).stdout;
}

test("six nodes deliver large entries, also after their leader has stopped or crashed", async (t) => {
  const settings = { ...CONSENSUS_THREAD, apps: "relay", "recovery.max_age": "2m" };
  const cluster = await startCluster(t, 3, settings);
  while (cluster.nodes.length < 6) await cluster.addNode(settings);
  let nodes = [...cluster.nodes];
  async function findLeader() {
    for (const node of nodes) if (await node.metric("flotilla_raft_is_leader")) return node;
  }
  async function load() {
    const output = await benchmark("--loads=ten,one", `--urls=${nodes.map(({ url }) => url)}`);
    assert.match(output, /\| one \| 8000 \| [1-9]/);
  }
  for (const signal of ["SIGTERM", "SIGKILL"]) {
    await load();
    const leader = await until("a leader", findLeader);
    // The cluster has grown node by node, so the first followers had to move to these threads.
    const threads = availableParallelism() > 1 ? 2 : 0;
    assert.ok(threadsNamed(leader, "raft-send").length >= threads);
    await leader.stop(signal);
    assert.doesNotMatch(leader.output, /not closed in time|panicked/);
    nodes = nodes.filter((node) => node !== leader);
    await until("the next leader", findLeader);
    // The next fault needs three voters again.
    nodes.push(await cluster.resume(leader, {}));
  }
  await load();
});

/** Runs Python in the benchmark's folder. */
const python = (code, ...args) => promisify(execFile)("python3", ["-c", code, ...args], { cwd: dirname(GROWTH) });

test("the closed loop counts each delivery of its loads", async (t) => {
  const { nodes } = await startCluster(t, 3, { apps: "relay" });
  const { stdout } = await python(
    `import sys, loop_crowd
crowd = loop_crowd.LoopCrowd(sys.argv[1:], 30)
for load in "one", "ten", "all":
    totals = crowd.run_loop(load, 200, 100, 0.3)
    in_flight = crowd.missing
    crowd.drain()
    print((totals.deliveries + in_flight) / totals.actions)`,
    ...nodes.map(({ url }) => url),
  );
  // A broadcast also reaches the sender of each node.
  assert.equal(stdout, "1.0\n10.0\n33.0\n");
});

test("the closed loop finds the rate that has its latency, scaled to one core", async () => {
  const { stdout } = await python(`import closed_loop, loop_crowd, sites
class Crowd:
    def run_loop(self, load, size, in_flight, seconds):
        # With 0.1 s of its own, a delivery takes 0.5 s if 400 are in flight. That makes 800 a second.
        count = in_flight / (0.1 + in_flight / 1000) * seconds
        return loop_crowd.Totals(seconds, count, count, in_flight * seconds)
    def drain(self): pass
row = closed_loop.hold_latency(Crowd(), sites.Site(list("abc"), [[]]), ("mix", 200), 0.05)
print(round(row["per_second"], -2), row["latency_ms"])`);
  assert.equal(stdout, "16000 25.0\n");
});

test("the slow clock stretches the timers of a process, and not what it sees of them", async () => {
  const timer = `const start = performance.now();
setTimeout(() => console.log(performance.now() - start), 50);`;
  const { stdout } = await python(
    `import contextlib, os, subprocess, sys, time, slow_clock
with contextlib.ExitStack() as running:
    clock = slow_clock.SlowClock(running)
    slow_clock.NOTICE_NANOS = 0
    clock.slow_down(20)
    start = time.monotonic()
    seen = float(subprocess.check_output(sys.argv[1:], env=os.environ | clock.variables))
    print(seen >= 49, 1000 * (time.monotonic() - start) >= 20 * seen)`,
    ...[process.execPath, "-e", timer],
  );
  assert.equal(stdout, "True True\n");
});
