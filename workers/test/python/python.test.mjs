// The API of the Python worker. The tests of restarts and limits run it, too.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { WebSocketServer } from "ws";
import { ask, connect, next } from "../lib/clients.mjs";
import { Cluster, path, startCluster, within } from "../lib/cluster.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

test("the Python worker", async (t) => {
  const cluster = await startCluster(t, 1);
  const [{ url }] = cluster.nodes;
  const worker = await cluster.worker("counter.py");
  const client = await connect(t, url);
  const value = { files: [Buffer.from([1, 2]), Buffer.from([3])], text: "é\ud800" };

  await t.test("sends and receives acks with binary data", async () => {
    client.on("question", (received, ack) => ack(received, 2));
    assert.deepEqual(await ask(client, "ask me", value), [value, 2]);
  });

  await t.test("serves other namespaces", async () => {
    assert.deepEqual(await ask(await connect(t, `${url}/other`), "echo", value), value);
  });

  await t.test("refuses a client with a message and data", async () => {
    await assert.rejects(connect(t, url, { auth: { banned: true } }), { message: "banned", data: { days: 3 } });
  });

  await t.test("logs a handler that fails, and goes on", async () => {
    client.emit("echo", "too", "many");
    await worker.until("the error in the log", () => worker.output.includes("the handler of 'echo' failed"));
    assert.equal(await ask(client, "echo", 1), 1);
  });

  await t.test("answers after a handler has put a value into socket.data that is no JSON", async () => {
    assert.equal(await ask(await connect(t, url), "spoil data"), "spoilt");
    await worker.until("the error in the log", () => worker.output.includes("Keep only JSON in it"));
  });

  await t.test("takes a list as several rooms", async () => {
    const [rooms] = await Promise.all([ask(client, "join", ["deck", 7]), next(client, "joined")]);
    assert.deepEqual(rooms, ["7", "deck"]);
  });

  await t.test("disconnects a socket, and runs its handler", async () => {
    // The clients of earlier cases may leave meanwhile.
    const reasons = [];
    client.on("left", (reason) => reasons.push(reason));
    (await connect(t, url)).emit("kick me");
    await worker.until("the disconnect handler", () => reasons.includes("server namespace disconnect"));
  });

  await t.test("does not pass on the event whose handler has ended the process", async () => {
    const successor = await cluster.worker("counter.py");
    client.emit("exit");
    assert.equal(await within("the end of the worker", worker.ended), 7);
    assert.equal(await ask(client, "enter"), successor.pid);
  });
});

/** Starts `counter.py` at a scripted node, which never pings. `admit` decides on each attempt. */
async function linkToSilentNode(t, admit, env) {
  const [cluster, node] = [new Cluster(), await scriptedNode(t, { verifyClient: admit })];
  t.after(() => cluster.stop());
  return { node, worker: cluster.spawn(path("test/apps/counter.py"), [node], env) };
}

test("an emit from a thread wakes the Python worker", async (t) => {
  // The worker's timers also wake its loop. In this mode, asyncio refuses an unsafe call from another thread.
  const { node } = await linkToSilentNode(t, () => true, { PYTHONASYNCIODEBUG: "1" });
  const socket = ["connect", 1, 1, "id", "/", 0, {}, { remote: false }, [], {}];
  const link = await node.link({}, socket, ["event", 1, ["emit from a thread"], 0, 0]);
  assert.deepEqual((await link.take("send"))[2], ["from a thread"]);
});

test("a Python worker that has served dials on when a node refuses its key", async (t) => {
  let isKeyKnown = true;
  const { node, worker } = await linkToSilentNode(t, () => isKeyKnown);
  const link = await node.link();
  await worker.until("a linked worker", () => /^ready$/m.test(worker.output));
  isKeyKnown = false;
  link.ws.close();
  await worker.until("the cause in the log", () => worker.output.includes("refused the key"));
  isKeyKnown = true;
  await (await node.link()).take("done");
});

test("a Python worker names its application, and ends if the cluster runs another", async (t) => {
  const node = new WebSocketServer({ host: "127.0.0.1", port: 0 });
  const cluster = new Cluster();
  t.after(() => cluster.stop().then(() => node.close()));
  await once(node, "listening");
  let hello;
  node.on("connection", (link) =>
    link.once("message", (text) => {
      hello = JSON.parse(text);
      link.close(4409, "The cluster runs another application.");
    }),
  );
  const workersUrl = `ws://127.0.0.1:${node.address().port}`;
  const worker = cluster.spawn(path("test/apps/counter.py"), [{ workersUrl }], { FLOTILLA_APPLICATION: "shop" });
  assert.equal(await within("the end of the worker", worker.ended), 1);
  assert.equal(hello.application, "shop");
  assert.match(worker.output, /refused this worker: The cluster runs another application/);
});
