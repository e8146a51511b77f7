// The API of the Python worker. The tests of restarts and limits run it, too.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect, next } from "./lib/clients.mjs";
import { startCluster } from "./lib/cluster.mjs";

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

  await t.test("disconnects a socket, and runs its handler", async () => {
    (await connect(t, url)).emit("kick me");
    assert.equal(await next(client, "left"), "server namespace disconnect");
  });
});
