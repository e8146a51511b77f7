// What a Node.js process can still do between its handover and its exit.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "./lib/clients.mjs";
import { Cluster, path, startCluster, until, untilWorkers, within } from "./lib/cluster.mjs";
import { connectFrame, sync } from "./lib/scripted-server.mjs";
import { scriptedNode } from "./lib/scripted.mjs";

const MOVED = { NODE_OPTIONS: `--require "${path("node/register.js")}"`, FLOTILLA_HANDOVER: "seamless" };
const STREAM = ["event", 1, ["stream"], 0, 0];

/** The worker has taken one socket over. */
async function start(t, app, welcome, env) {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const node = await scriptedNode(t);
  const worker = cluster.spawn(path(`test/apps/${app}`), [node], { ...MOVED, ...env });
  const link = await node.link({ max_data_bytes: 1000, ...welcome }, connectFrame(1, { stage: 2 }));
  const kinds = () => link.frames.map(([kind]) => kind).filter((kind) => kind !== "done");
  await worker.until("a verdict", () => kinds().includes("accept"));
  return { worker, link, kinds };
}

test("calls after the handover arrive however the process ends, and spare its own client", async (t) => {
  const cluster = await startCluster(t, 1, { compatibility: "0.1.6" });
  let client;
  for (const [ENDING, exit] of Object.entries({ itself: 0, exit: 0, kill: "SIGTERM" })) {
    const worker = cluster.spawn(path("test/apps/stopping.js"), cluster.nodes, { ...MOVED, ENDING });
    await untilWorkers(cluster.nodes, 1);
    client ??= await connect(t, cluster.nodes[0].url);
    const news = [];
    client.off("news").on("news", (text) => news.push(text));
    assert.equal(await worker.stop("SIGTERM"), exit, worker.output);
    await until(
      "the last emit",
      () => news.includes("last"),
      () => worker.output,
    );
    assert.deepEqual([news, client.connected], [["own", "last"], true]);
    assert.match(worker.output, /^fetched 1$/m);
    await untilWorkers(cluster.nodes, 0);
  }
});

for (const [welcome, cure] of [
  [{ compatibility: "0.1.5" }, /reaches nobody.*compatibility = "0.1.6"/],
  [{ placement: "query" }, /reaches nobody.*placement.*emitter/],
]) {
  test(`with ${JSON.stringify(welcome)}, such calls reach nobody, and cause one warning`, async (t) => {
    const { worker, kinds } = await start(t, "stopping.js", welcome, { ENDING: "exit" });
    assert.equal(await worker.stop("SIGTERM"), 0);
    assert.deepEqual(kinds(), ["accept"]);
    assert.equal(worker.output.match(/Warning/g).length, 1, worker.output);
    assert.match(worker.output, cure);
  });
}

test("a node that stops ends the last link and its open question", async (t) => {
  const { worker, link } = await start(t, "stopping.js", { compatibility: "0.1.6" });
  const stopped = worker.stop("SIGTERM");
  await link.take("fetch");
  link.send(["stopping"]);
  assert.equal(await stopped, 0);
  assert.match(worker.output, /because its link has ended/);
  assert.match(worker.output, /^fetched 0$/m);
});

test("an exit that cuts a stream in a background task warns", async (t) => {
  const { worker, link } = await start(t, "stopping.js", { compatibility: "0.1.6" }, { ENDING: "cut" });
  link.send(STREAM);
  for (let count = 0; count < 5; count++) await link.take("send");
  await worker.stop("SIGTERM");
  assert.match(worker.output, /a stream may be cut/);
});

test("NestJS: with 0.1.6, a second run includes handleConnection", async (t) => {
  const { kinds } = await start(t, "nest/streams.js", { compatibility: "0.1.6" });
  assert.deepEqual(kinds(), ["send", "accept"]);
});

test("NestJS: with 0.1.5, events do not wait for handleConnection, and an Observable delays only the exit", async (t) => {
  const env = { FLOTILLA_WORKER_DRAIN_TIMEOUT: "600000" };
  const { worker, link, kinds } = await start(t, "nest/streams.js", { compatibility: "0.1.5" }, env);
  await worker.until("the end of the hook", () => kinds().includes("send"));
  assert.deepEqual(kinds(), ["accept", "join", "send"]);
  link.frames.length = 0;
  link.send(connectFrame(2, { stage: 2, auth: { pid: "p2" } }));
  await link.take("accept");
  await link.take("send"); // A recovery has not waited for the hook.
  link.send(STREAM);
  await sync(link);
  worker.child.kill("SIGTERM");
  await worker.until("the release and the hooks", () => link.isReleased && worker.output.includes("shut down"));
  worker.child.kill("SIGUSR2");
  assert.deepEqual((await link.take("send"))[2], ["value", 1]);
  assert.equal(await within("the exit", worker.ended), "SIGTERM");
  assert.doesNotMatch(worker.output, /FlotillaWarning/);
});

test("NestJS: an Observable that outlasts the drain timeout warns", async (t) => {
  const { worker, link } = await start(t, "nest/streams.js", {}, { FLOTILLA_WORKER_DRAIN_TIMEOUT: "100" });
  link.send(STREAM);
  await sync(link);
  assert.equal(await worker.stop("SIGTERM"), "SIGTERM");
  assert.match(worker.output, /has cut an Observable/);
});
