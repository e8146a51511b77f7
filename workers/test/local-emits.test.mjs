// `io.local.emit` in a namespace with recovery.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, next } from "./lib/clients.mjs";
import { startCluster, until } from "./lib/cluster.mjs";
import { serve } from "./lib/servers.mjs";

const PRICES = Array.from({ length: 20 }, (_, number) => `price ${number}`);

/**
 * One of two workers emits `PRICES` to its own clients. `growth` is the number of bytes that this adds to the window.
 * @param {import("node:test").TestContext} t @param {string} compatibility
 */
async function emitLocally(t, compatibility) {
  const cluster = await startCluster(t, 1, { compatibility, "namespaces./.recovery.max_age": "2m" });
  const [node] = cluster.nodes;
  await node.until("level 8", async () => (await node.status()).feature_level >= 8);
  const io = await serve(t, cluster, { flotilla: { drainTimeout: 100 } });
  const own = [await connect(t, node.url), await connect(t, node.url)];
  await serve(t, cluster, { flotilla: { drainTimeout: 100 } });
  const foreign = await connect(t, node.url);
  for (const client of [...own, foreign]) {
    client.heard = [];
    client.on("note", (text) => client.heard.push(text));
  }
  io.emit("note", "first");
  await next(foreign, "note");
  const before = await node.metric("flotilla_recovery_window_bytes");
  for (const price of PRICES) io.local.emit("note", price);
  await until("the prices", () => own.every(({ heard }) => heard.length > PRICES.length));
  const growth = (await node.metric("flotilla_recovery_window_bytes")) - before;

  const [returning] = own;
  returning.io.engine.close();
  await until("an offline client", async () => (await node.metric("flotilla_detached_sockets")) === 1);
  io.emit("note", "last");
  await next(foreign, "note");
  await next(returning.connect(), "connect");
  assert.ok(returning.recovered);
  await until("the last emit", () => own.every(({ heard }) => heard.includes("last")));
  for (const { heard } of own) assert.deepEqual(heard, ["first", ...PRICES, "last"]);
  assert.deepEqual(foreign.heard, ["first", "last"]);
  return { growth, warnings: node.output.match(/local emit.*set compatibility to 0\.1\.7/g) ?? [] };
}

test("with 0.1.7, local emits take nothing of the window, and their recipients can recover", async (t) => {
  assert.deepEqual(await emitLocally(t, "0.1.7"), { growth: 0, warnings: [] });
});

test("with 0.1.6, the window keeps local emits, and the node warns once", async (t) => {
  const { growth, warnings } = await emitLocally(t, "0.1.6");
  assert.ok(growth > 0);
  assert.equal(warnings.length, 1);
});
