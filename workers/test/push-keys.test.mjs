// A key of push for `/` may change sessions and close connections while the workers serve no other namespace.

import assert from "node:assert/strict";
import { copyFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ask, connect } from "./lib/clients.mjs";
import { path, startCluster } from "./lib/cluster.mjs";
import { hasSources, unpackRelease } from "./lib/releases.mjs";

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

for (const [name, file, release] of [
  ["@flotilla/socket.io", "namespaces.js"],
  ["flotilla_socketio", "namespaces.py"],
  ["flotilla_worker", "namespaces.py"],
  ["the package of 0.1.2", "namespaces.js", "b0d1682f"],
]) {
  test(`${name}: a key for / has all rights until a worker serves another namespace`, async (t) => {
    if (release && !hasSources(t, release)) return;
    const cluster = await startCluster(t, 1, SETTINGS);
    const [own, other] = [cluster.nodes[0], await cluster.addNode(SETTINGS)];
    let app = path(`test/apps/${file}`);
    if (release) copyFileSync(app, (app = join(unpackRelease(release, cluster.directory), file)));
    cluster.spawn(app, [own], { PACKAGE: name });
    const client = await connect(t, other.url);
    for (const node of cluster.nodes) assert.equal(await statuses(node), "200,200");

    await ask(client, "add");
    // A released package names no namespaces, so only a client shows the new one.
    await connect(t, other.url + (release ? "/admin" : ""));
    for (const node of cluster.nodes)
      await node.until("the refusals", async () => (await statuses(node)) === "403,403");
  });
}
