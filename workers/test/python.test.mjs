// The API of the Python worker. The tests of restarts and limits run it, too.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { WebSocketServer } from "ws";
import { ask, connect, next } from "./lib/clients.mjs";
import { Cluster, path, startCluster, within } from "./lib/cluster.mjs";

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

/** Starts `counter.py` at a port that answers like a node, but never pings. `admit` decides on each attempt. */
async function linkToSilentNode(t, admit, env) {
  const cluster = new Cluster();
  const node = new WebSocketServer({ host: "127.0.0.1", port: 0, verifyClient: admit });
  t.after(() => cluster.stop().then(() => node.close()));
  await once(node, "listening");
  const workersUrl = `ws://127.0.0.1:${node.address().port}`;
  return { node, worker: cluster.spawn(path("test/apps/counter.py"), [{ workersUrl }], env) };
}

const WELCOME = ["welcome", { max_message_bytes: 100_000 }];

test("an emit from a thread wakes the Python worker", async (t) => {
  const { node } = await linkToSilentNode(t, () => true);
  const link = await next(node, "connection");
  const received = [];
  link.on("message", (text) => {
    received.push(String(text));
    if (String(text).includes("from a thread")) link.emit("woken");
  });
  // The timer of the worker's own ping would also wake its loop.
  link.on("ping", () => received.push("ping"));
  const socket = ["connect", 1, 1, "id", "/", 0, {}, {}, [], {}];
  link.send(JSON.stringify([0, WELCOME, socket, ["event", 1, ["emit from a thread"], 0, 0]]));
  await next(link, "woken");
  assert.ok(!received.includes("ping"));
});

test("a Python worker that has served dials on when a node refuses its key", async (t) => {
  let attempts = 0;
  const { node, worker } = await linkToSilentNode(t, () => ++attempts !== 2);
  const link = await next(node, "connection");
  link.send(JSON.stringify([0, WELCOME]));
  await worker.until("a linked worker", () => /^ready$/m.test(worker.output));
  link.close();
  await next(node, "connection");
  assert.equal(attempts, 3);
  await worker.until("the cause in the log", () => worker.output.includes("refused the key"));
});

test("a Python worker names its application, and ends if the cluster runs another", async (t) => {
  const { node, worker } = await linkToSilentNode(t, () => true, { FLOTILLA_APPLICATION: "shop" });
  const link = await next(node, "connection");
  assert.equal(JSON.parse(await next(link, "message")).application, "shop");
  link.close(4409, "The cluster runs another application.");
  assert.equal(await within("the end of the worker", worker.ended), 1);
  assert.match(worker.output, /refused this worker: The cluster runs another application/);
});
