// What the setting `compatibility` restores in a node.

import assert from "node:assert/strict";
import { test } from "node:test";
import { next } from "../../../workers/test/lib/clients.mjs";
import { startCluster } from "../../../workers/test/lib/cluster.mjs";
import { serve } from "../../../workers/test/lib/servers.mjs";
import { call, connect, heardBy, ok, open, start } from "./push.mjs";

const OLD = { compatibility: "0.1.2" };

test("without a worker, a page gets NoBackend in each namespace, and connects again by itself", async (t) => {
  const cluster = await startCluster(t, 1, { ...OLD, "gateway.no_worker_timeout": "200ms" });
  const pages = ["/", "/shop"].map((name) => open(t, cluster.nodes[0].url + name, {}, { reconnection: false }));
  for (const { data } of await Promise.all(pages.map((page) => next(page, "connect_error")))) {
    assert.equal(data.code, "NoBackend");
    assert.ok(data.retry_after_ms > 0);
  }
  (await serve(t, cluster)).of("/shop");
  for (const page of pages) await next(page.on("connect_error", () => page.connect()).connect(), "connect");
});

test("after a logout while the client was offline, its next login gets a new socket", async (t) => {
  const [node] = await start(t, 1, OLD);
  const page = await connect(t, node, { sub: "7" }, "/kept");
  page.io.reconnection(false).engine.close();
  await node.until("the end of the connection", async () => (await node.metric("flotilla_connections")) === 0);
  await ok(node, "disconnect", { to: { namespace: "/kept", session: { user: "7" } } });
  await next(page.connect(), "connect");
  assert.deepEqual([page.recovered, await heardBy(node, [page])], [false, [[]]]);
});

for (const [compatibility, expected] of [
  ["", 429],
  ["0.1.3", 200],
]) {
  test(`with "${compatibility}", sockets responds with ${expected} to a key for / before a worker has connected`, async (t) => {
    const key = "the-key-for-the-main-namespace";
    const cluster = await startCluster(t, 1, {
      compatibility,
      "raft.durability": "os",
      "push.address": "127.0.0.1:0",
      "push.keys": `[{ key = "${key}", namespaces = ["/"] }]`,
      "namespaces./.recovery.max_age": "5m",
    });
    const [first] = cluster.nodes;
    await serve(t, cluster);
    await next(open(t, first.url, {}, { reconnection: false }), "connect");
    await first.until("the socket", async () => (await first.metric("flotilla_sockets")) === 1);
    await first.stop("SIGKILL");
    const node = await cluster.resume(first);
    const answer = await call(node, "sockets", { to: { everyone: true } }, { authorization: `Bearer ${key}` });
    assert.equal(answer.status, expected, JSON.stringify(answer));
  });
}
