// docs/operations/cluster-management.md#rebalancing, with real nodes and clients. Unit tests have the decisions for other balancers and sizes.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Cluster, FLOTILLA, Process } from "../../../workers/test/lib/cluster.mjs";
import { until } from "../lib/until.mjs";
import { SETTINGS, heardBy, note, ok, open, tokenFor } from "./push.mjs";

const TOKEN = "the-token-of-the-operator";

/** @type {(node: {addresses: {admin: string}}, args?: string[], env?: object) => Promise<{code: number, output: string}>} */
async function rebalance(node, args = [], env = { FLOTILLA_ADMIN__TOKEN: TOKEN }) {
  const command = new Process(FLOTILLA, ["rebalance", ...args, "--admin", node.addresses.admin], env);
  return { code: await command.ended, output: command.output };
}

/** @param {import("node:test").TestContext} t @param {object} settings */
async function startTwo(t, settings) {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  while (cluster.nodes.length < 2) await cluster.addNode({ ...SETTINGS, ...settings });
  return cluster.nodes;
}

/**
 * Connects clients with recovery to the node `from`. They reconnect to the node `to`.
 * @param {import("node:test").TestContext} t @param {number} count @param {{url: string}} from @param {{url: string}} to
 */
async function connectMany(t, count, from, to) {
  const token = await tokenFor(from, { sub: "7" });
  const clients = Array.from({ length: count }, (_, at) => {
    const client = open(t, `${from.url}/kept`, { token }, { transports: [at % 2 ? "polling" : "websocket"] });
    return client.on("connect", () => (client.io.uri = to.url));
  });
  await until("all clients", async () => (await from.metric("flotilla_sockets")) === count && clients.every(({ connected }) => connected));
  return clients;
}

describe("rebalancing", { concurrency: true }, () => {
  test("the command moves the surplus, and the clients miss nothing", async (t) => {
    const [leader, follower] = await startTwo(t, { "admin.token": TOKEN });
    const clients = await connectMany(t, 8, follower, leader);
    assert.match((await rebalance(follower, [], {})).output, /admin\.token/);
    await until("a dry run", async () => /n1=0 n2=8 .*\n.*would move 4 of 8/.test((await rebalance(follower, ["--dry-run"])).output));

    let [sent, emitting] = [0, Promise.resolve()];
    const emit = () => ok(leader, "emit", note({ namespace: "/kept", everyone: true }, (sent += 1)));
    for (const client of clients) client.on("disconnect", () => (emitting = emitting.then(emit)));
    const [text, json] = await Promise.all([rebalance(follower), rebalance(leader, ["--json"])]);
    for (const client of clients) client.off("disconnect");
    await emitting;
    assert.deepEqual([text.code, json.code], [0, 0], text.output);
    assert.match(text.output, /n1=4 n2=4 .*\nThe connections are evenly distributed/);
    assert.equal(JSON.parse(json.output.trim().split("\n").at(-1)).state, "even");
    assert.deepEqual(await heardBy(leader, clients), clients.map(() => [1, 2, 3, 4]));
    assert.equal(clients.filter(({ recovered }) => recovered).length, 4);
    assert.equal(await follower.metric("flotilla_connections_rebalanced_total"), 4);
  });

  test("cluster.rebalance_after needs no command, and stops if the clients return to their node", async (t) => {
    const [leader] = await startTwo(t, { "cluster.rebalance_after": "1s" });
    await connectMany(t, 16, leader, leader);
    await leader.until("the first round", () => leader.metric("flotilla_connections_rebalanced_total"));
    await leader.until("the reason", () => /rebalance stopped.*sends clients back.* n2/.test(leader.output));
  });
});
