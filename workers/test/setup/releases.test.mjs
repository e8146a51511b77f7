// Workers and nodes of the last release beside those of today, in one cluster and under load.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { connect } from "../lib/clients.mjs";
import { Cluster, FLOTILLA, until, untilWorkers } from "../lib/cluster.mjs";
import { startLoad } from "../lib/load.mjs";
import { NEWEST_RELEASE, hasSources, releasedProgram, unpackRelease } from "../lib/releases.mjs";

const [, CURRENT] = execFileSync(FLOTILLA, ["--version"], { encoding: "utf8" }).trim().split(" ");

const ALLOWS_ROLLBACK = { "cluster.max_feature_level": 11 };

/** A cluster without nodes that ends with the test `t`, and the release's folder `workers`. */
function prepare(t, programs) {
  const cluster = new Cluster(programs);
  t.after(() => {
    if (t.error) t.diagnostic(cluster.describe());
    return cluster.stop();
  });
  return { cluster, released: unpackRelease(NEWEST_RELEASE, cluster.directory) };
}

async function startReleasedWorker(cluster, released, app, nodes) {
  const worker = cluster.spawn(join(released, "test/apps", app), nodes, { PYTHONPATH: join(released, "python") });
  await worker.until("a linked worker", () => /^ready$/m.test(worker.output));
  return worker;
}

function untilVersions(node, expected) {
  const versions = async () => String((await node.status()).members.map(({ version }) => version.split("+")[0]).sort());
  return until("all versions", async () => (await versions()) === String(expected.toSorted()), versions);
}

/** Starts the next worker, and stops the serving one under load. Resolves to the next worker. */
async function replaceWorker(load, serving, start, signal) {
  load.pause();
  const successor = await start();
  load.resume();
  await load.progress(5);
  assert.equal(await serving.stop(signal), signal === "SIGTERM" ? 0 : signal, serving.output);
  await load.progress(5);
  return successor;
}

/** Runs `step` while the clients of `nodes` send. No client may notice it. */
async function underLoad(t, nodes, step) {
  const load = await startLoad(t, nodes);
  await step(load);
  await load.progress(5);
  await load.finish();
  for (const { client } of load.senders) client.disconnect();
  for (const node of nodes) await node.until("no sockets", async () => (await node.metric("flotilla_sockets")) === 0);
}

for (const app of ["counter.js", "counter.py"]) {
  test(`${app}: released and current workers take turns at nodes of both versions`, async (t) => {
    const program = releasedProgram(t, NEWEST_RELEASE);
    if (!program || !hasSources(t, NEWEST_RELEASE)) return;
    const { cluster, released } = prepare(t, [program, FLOTILLA, FLOTILLA]);
    await cluster.start(3);
    const [releasedNode, currentNode] = cluster.nodes;
    await untilVersions(currentNode, [NEWEST_RELEASE, CURRENT, CURRENT]);
    const startReleased = (node) => startReleasedWorker(cluster, released, app, [node]);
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
    for (const [start, node, signal] of steps) serving = await replaceWorker(load, serving, () => start(node), signal);
    t.diagnostic(await load.finish());
    assert.equal(load.workers.size, steps.length + 1);
  });

  for (const first of ["nodes", "workers"]) {
    test(`${app}: a released cluster is upgraded and rolled back under load, ${first} first`, async (t) => {
      const program = releasedProgram(t, NEWEST_RELEASE);
      if (!program || !hasSources(t, NEWEST_RELEASE)) return;
      const { cluster, released } = prepare(t, [program, program, program]);
      // The workers must find a node again after its restart.
      while (cluster.nodes.length < 3) await cluster.addNode({ "gateway.address": await cluster.reserve() });
      await cluster.start(3);
      const release = {
        number: NEWEST_RELEASE,
        program,
        startWorker: () => startReleasedWorker(cluster, released, app, cluster.nodes),
      };
      const current = { number: CURRENT, program: FLOTILLA, startWorker: () => cluster.worker(app) };
      let serving = await release.startWorker();

      async function replaceNodes(version) {
        for (const node of [...cluster.nodes]) {
          const others = cluster.nodes.filter((other) => other !== node);
          await underLoad(t, others, async () => {
            assert.equal(await node.stop("SIGTERM"), 0, node.output);
            await cluster.resume(node, ALLOWS_ROLLBACK, { program: version.program });
          });
        }
        await untilVersions(cluster.nodes[0], Array(3).fill(version.number));
      }
      const replaceWorkers = (version) =>
        underLoad(t, cluster.nodes, async (load) => {
          serving = await replaceWorker(load, serving, version.startWorker, "SIGTERM");
        });

      const steps = first === "nodes" ? [replaceNodes, replaceWorkers] : [replaceWorkers, replaceNodes];
      for (const version of [current, release]) for (const step of steps) await step(version);
    });
  }

  test(`${app}: a worker links to a node of the other version without a warning`, async (t) => {
    const program = releasedProgram(t, NEWEST_RELEASE);
    if (!program || !hasSources(t, NEWEST_RELEASE)) return;
    const { cluster, released } = prepare(t, [program, FLOTILLA, FLOTILLA]);
    const [releasedNode, currentNode] = (await cluster.start(3)).nodes;
    const workers = [
      await startReleasedWorker(cluster, released, app, [currentNode]),
      await cluster.worker(app, [releasedNode]),
    ];
    for (const worker of workers) {
      assert.equal(await worker.stop("SIGTERM"), 0, worker.output);
      assert.doesNotMatch(worker.output, /warning|behaves like/i);
    }
  });
}

test("the chat of the last release runs on the current package, and survives a deployment", async (t) => {
  if (!hasSources(t, NEWEST_RELEASE)) return;
  const { cluster, released } = prepare(t);
  // Without the released package, the chat finds the current one.
  rmSync(join(released, "node_modules"), { recursive: true });
  const [node] = (await cluster.start(1)).nodes;
  const startChat = () => cluster.spawn(join(released, "example/chat.js"));
  const first = startChat();
  await untilWorkers([node], 1);

  await assert.rejects(connect(t, node.url), /Enter a name/);
  const ann = await connect(t, node.url, { auth: { name: "ann" } });
  const bob = await connect(t, node.url, { auth: { name: "bob" } });
  const heard = [];
  bob.on("said", (message) => heard.push(message));
  bob.emit("say", "before");
  await until("the first message", () => heard.length === 1);

  const second = startChat();
  await untilWorkers([node], 2);
  assert.equal(await first.stop("SIGTERM"), 0, first.output);
  bob.emit("say", "after");
  await until("the second message", () => heard.length === 2);
  ann.emit("say", "hello");
  await until("the third message", () => heard.length === 3);
  assert.deepEqual(heard, [
    { name: "bob", text: "before", number: 1, pid: first.pid },
    { name: "bob", text: "after", number: 2, pid: second.pid },
    { name: "ann", text: "hello", number: 1, pid: second.pid },
  ]);
});
