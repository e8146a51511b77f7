// A key of push for `/` may change sessions and close connections while the workers serve no other namespace.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { path, startCluster } from "../lib/cluster.mjs";
import { rawWorker } from "../lib/raw-worker.mjs";

const KEY = "the-key-for-the-main-namespace";
const SETTINGS = { "push.address": "127.0.0.1:0", "push.keys": `[{ key = "${KEY}", namespaces = ["/"] }]` };

/** The statuses of the calls that could reach into other namespaces. */
async function statuses(node) {
  const calls = Object.entries({ set_session: { set: { team: 4 } }, disconnect: { close: true } });
  const send = async ([name, fields]) => {
    const body = JSON.stringify({ to: { rooms: ["empty"] }, ...fields });
    const headers = { authorization: `Bearer ${KEY}` };
    return (await fetch(`http://${node.addresses.push}/v1/${name}`, { method: "POST", headers, body })).status;
  };
  return String(await Promise.all(calls.map(send)));
}

for (const [name, file] of [
  ["@flotilla/socket.io", "namespaces.js"],
  ["flotilla_socketio", "namespaces.py"],
  ["flotilla_worker", "namespaces.py"],
]) {
  test(`${name}: a key for / has all rights until a worker serves another namespace`, async (t) => {
    const cluster = await startCluster(t, 1, SETTINGS);
    const [own, other] = [cluster.nodes[0], await cluster.addNode(SETTINGS)];
    cluster.spawn(path(`test/apps/${file}`), [own], { PACKAGE: name });
    const client = await connect(t, other.url);
    for (const node of cluster.nodes) assert.equal(await statuses(node), "200,200");

    await ask(client, "add");
    await connect(t, other.url);
    for (const node of cluster.nodes)
      await node.until("the refusals", async () => (await statuses(node)) === "403,403");
  });
}

test("a worker that does not name its namespaces may serve any, so a key for / loses its full rights", async (t) => {
  const cluster = await startCluster(t, 1, SETTINGS);
  const [node] = cluster.nodes;
  await rawWorker(t, cluster, node, { namespaces: undefined });
  assert.equal(await statuses(node), "403,403");
});
