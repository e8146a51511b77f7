// The client for web pages that each node serves beside the client of Socket.IO, run as a page runs it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";
import vm from "node:vm";
import { io } from "socket.io-client";
import { openLine } from "../lib/line.mjs";
import { three } from "../lib/nodes.mjs";
import { until } from "../lib/until.mjs";

async function loadPage(node) {
  const response = await fetch(`${node.url}/socket.io/api.io.js`);
  assert.equal(response.status, 200);
  const page = vm.createContext({ io, console });
  vm.runInContext(await response.text(), page);
  return page;
}

async function connectPage(t, node) {
  const page = await loadPage(node);
  const { hostname, port } = new URL(node.url);
  const statuses = [];
  await page.apiIo.connect({ hostname, port }, (status) => statuses.push(status));
  t.after(() => page.apiIo.disconnect());
  return Object.assign(page.apiIo, { statuses });
}

test("a page calls functions, reads constants and gets the events of other nodes", async (t) => {
  const [one, other] = await Promise.all([connectPage(t, three[0]), connectPage(t, three[1])]);
  assert.equal(one.myApi.VALUE, "const");
  assert.equal(await one.myApi.sum(1, 2), 3);
  await assert.rejects(one.myApi.sum(1), /the argument "b" is missing/);
  const [all, large] = [[], []];
  const subscription = one.myApi.on("event4|event5", (data) => all.push(data));
  one.myApi.on("event4", (data) => large.push(data), { id: 1, query: { $gte: 4 } });
  // The ack of a call shows that the subscriptions before it are there.
  await one.myApi.send(3);
  await other.myApi.send(5);
  await until("both events", () => all.length === 2 && large.length === 1, () => [all, large]);
  assert.deepEqual([all, large], [[3, 5], [5]]);
  subscription.dispose();
  await one.myApi.send(6);
  assert.deepEqual([all, large], [[3, 5], [5, 6]]);
});

test("a page has its subscriptions again after a reconnect", async (t) => {
  const line = await openLine(t, three[2]);
  const api = await connectPage(t, line);
  const received = [];
  api.myApi.on("event4", (data) => received.push(data));
  await api.myApi.send("before");
  await until("it to have upgraded", () => line.isUpgraded(), () => api.statuses);
  line.cut();
  await until("it to be back", () => api.statuses.includes("reconnect"), () => api.statuses);
  assert.deepEqual(api.statuses, ["connect", "disconnect", "reconnect"]);
  await api.myApi.send("after");
  assert.deepEqual(received, ["before", "after"]);
});

test("a page gets the status timeout from a server that does not answer, but not from a refusal", async (t) => {
  const streams = [];
  const silent = createServer((stream) => streams.push(stream.on("error", () => {}))).listen(0, "127.0.0.1");
  t.after(() => {
    silent.close();
    // The client leaves a request open that has timed out, and this process would never end.
    for (const stream of streams) stream.destroy();
  });
  await once(silent, "listening");
  const { apiIo } = await loadPage(three[0]);
  t.after(() => apiIo.disconnect());
  for (const [config, expected] of [
    [{ port: silent.address().port, options: { timeout: 1, reconnection: false } }, ["error", "timeout"]],
    [{ port: new URL(three[0].url).port, namespace: "/nowhere" }, ["error"]],
  ]) {
    const statuses = [];
    await assert.rejects(apiIo.connect({ hostname: "127.0.0.1", ...config }, (status) => statuses.push(status)));
    assert.deepEqual(statuses, expected);
  }
});
