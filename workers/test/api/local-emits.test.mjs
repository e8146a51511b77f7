// `io.local.emit` in a namespace with recovery.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, next } from "../lib/clients.mjs";
import { startCluster, until } from "../lib/cluster.mjs";
import { serve } from "../lib/servers.mjs";

const PRICES = Array.from({ length: 20 }, (_, number) => `price ${number}`);

test("local emits take nothing of the window, and their recipients can recover", async (t) => {
  const cluster = await startCluster(t, 1, { "namespaces./.recovery.max_age": "2m" });
  const [node] = cluster.nodes;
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
  assert.equal(await node.metric("flotilla_recovery_window_bytes"), before);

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
});
