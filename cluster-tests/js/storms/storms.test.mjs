// What a node does when many clients come at once, and the limits that the clients of a dead node meet.

import assert from "node:assert/strict";
import { test } from "node:test";
import { startCluster } from "../../../workers/test/lib/cluster.mjs";
import { pause } from "../../../workers/test/lib/pause.mjs";
import { until, within } from "../lib/until.mjs";
import { call, note, ok, open, start } from "../push/push.mjs";
import { LightClient } from "./light-client.mjs";
import { portOf, range, startWorker, tokenOf } from "./setups.mjs";

/** The permits of each of three nodes. */
const PERMITS = 341;

function crowd(t, count, options = () => ({})) {
  const clients = range(count).map((at) => new LightClient(options(at)));
  t.after(() => clients.forEach((client) => client.cut()));
  return clients;
}

async function connectAll(clients, node) {
  const results = await within("the connects", Promise.all(clients.map((client) => client.connect(portOf(node)))));
  assert.equal(results.filter((isIn) => !isIn).length, 0, "clients that were refused");
}

const untilMetric = (node, name, value) => until(`${name} = ${value}`, async () => (await node.metric(name)) === value, () => node.metric(name));

test("connects wait while the log is behind, a client that leaves gives up its place, and the others get in", async (t) => {
  const nodes = await start(t, 3, { "cluster.lease": "2m", "raft.replace_voter_after": "10m", "raft.propose_timeout": "1m" });
  await Promise.all(nodes.slice(1).map((node) => pause(node.child)));
  const clients = crowd(t, PERMITS + 30, (at) => ({ token: tokenOf(`u${at}`) }));
  const connects = clients.slice(0, -10).map((client) => client.connect(portOf(nodes[0])));
  await untilMetric(nodes[0], "flotilla_waiting_connects", 20);
  for (const client of clients.slice(-10)) client.connect(portOf(nodes[0]));
  await untilMetric(nodes[0], "flotilla_waiting_connects", 30);
  for (const client of clients.slice(-10)) client.cut();
  await untilMetric(nodes[0], "flotilla_waiting_connects", 20);
  for (const node of nodes.slice(1)) node.child.kill("SIGCONT");
  assert.deepEqual(await within("the connects", Promise.all(connects)), connects.map(() => true));
  await untilMetric(nodes[0], "flotilla_sessions", connects.length);
});

test("a token that expires while its client waits gets no final answer", async (t) => {
  const nodes = await start(t, 3, { "cluster.lease": "2m", "raft.replace_voter_after": "10m", "raft.propose_timeout": "1m" });
  await Promise.all(nodes.slice(1).map((node) => pause(node.child)));
  for (const client of crowd(t, PERMITS + 1, (at) => ({ token: tokenOf(`u${at}`) }))) client.connect(portOf(nodes[0]));
  await untilMetric(nodes[0], "flotilla_waiting_connects", 1);
  const [expired, tokens] = [Date.now() + 8000, [tokenOf("late", 8)]];
  const late = open(t, nodes[0].url, (send) => send({ token: tokens.pop() ?? tokenOf("late") }));
  await untilMetric(nodes[0], "flotilla_waiting_connects", 2);
  await until("the expiry", () => Date.now() > expired);
  for (const node of nodes.slice(1)) node.child.kill("SIGCONT");
  const sockets = async () => (await call(nodes[0], "sockets", { to: { session: { user: "late" } } })).total;
  await until("a socket", async () => late.connected && (await sockets()) === 1, () => late.refusals);
});

test("middleware that never answers keeps nobody else out", async (t) => {
  const cluster = await startCluster(t, 3, { "socketio.connect_timeout": "5m" });
  const [node] = cluster.nodes;
  await startWorker(cluster, node);
  for (const client of crowd(t, PERMITS + 50, () => ({ token: "stuck" }))) client.connect(portOf(node));
  await untilMetric(node, "flotilla_worker_sockets", PERMITS + 50);
  await connectAll(crowd(t, 1), node);
});

test("a worker that is behind gets few connects, and all of them in the end", async (t) => {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  const worker = await startWorker(cluster, node);
  await pause(worker.child);
  const connected = connectAll(crowd(t, 300), node);
  await untilMetric(node, "flotilla_worker_waiting_connections", 300 - 128);
  worker.child.kill("SIGCONT");
  await connected;
});

test("the sessions of a dead node keep none of its clients out, and then end", async (t) => {
  const settings = { "session.max_total_bytes": 1 << 20, "cluster.lease": "8s", "raft.replace_voter_after": "10m" };
  const nodes = await start(t, 3, settings);
  const leader = (await nodes[0].status()).members.find((member) => member.role === "leader").name;
  const [doomed, survivor] = nodes.filter((node) => node.addresses.name !== leader);
  // Their sessions take 60 % of the limit.
  const clients = crowd(t, 250, (at) => ({ token: tokenOf(`${at}`.padStart(900, "u")) }));
  await connectAll(clients, doomed);
  await untilMetric(survivor, "flotilla_sessions", clients.length);
  await doomed.stop("SIGKILL");
  await until("the loss", async () => clients.every((client) => !client.connected) && (await survivor.metric("flotilla_peers_up")) === 1);
  for (let at = 0; at < clients.length; at += 10) await connectAll(clients.slice(at, at + 10), survivor);
  await untilMetric(survivor, "flotilla_sessions", clients.length);
  assert.ok(clients.every((client) => client.connected));
});

test("a window may be larger than an outbox, and only a client whose packets do not fit gets a new socket", async (t) => {
  const [node] = await start(t, 1, { "outbox.max_packets": 16, "namespaces./kept.recovery.max_bytes": "256 MiB" });
  const clients = crowd(t, 2, (at) => ({ namespace: "/kept", token: tokenOf(`u${at}`) }));
  const heard = clients.map(() => []);
  clients.forEach((client, at) => (client.onEvent = (value) => heard[at].push(value)));
  await connectAll(clients, node);
  for (const client of clients) client.cut();
  await untilMetric(node, "flotilla_detached_sockets", 2);
  const emits = (user, count) => range(count).map((number) => ({ emit: note({ namespace: "/kept", session: { user } }, number) }));
  await ok(node, "batch", { calls: [...emits("u0", 10), ...emits("u1", 16)] });
  await connectAll(clients, node);
  assert.deepEqual([clients.map((client) => client.recovered), heard], [[true, false], [range(10), []]]);
  const metrics = await (await fetch(`http://${node.addresses.admin}/metrics`)).text();
  assert.match(metrics, /^flotilla_recoveries_refused_total\{reason="outbox"\} 1$/m);
  await ok(node, "batch", { calls: emits("u1", 1) });
  await until("a packet for the new socket", () => heard[1].length > 0);
  assert.deepEqual(heard[1], [0]);
});

test("a client hears of its logout, although it has missed more than its outbox holds", async (t) => {
  const [node] = await start(t, 1, { "outbox.max_packets": 16 });
  const [client] = crowd(t, 1, () => ({ namespace: "/kept", token: tokenOf("u") }));
  const [heard, to] = [[], { namespace: "/kept", session: { user: "u" } }];
  await connectAll([client], node);
  client.cut();
  await untilMetric(node, "flotilla_detached_sockets", 1);
  await ok(node, "batch", { calls: [...range(30).map((number) => ({ emit: note(to, number) })), { disconnect: { to } }] });
  client.onEvent = (value) => heard.push(value);
  await connectAll([client], node);
  await until("the disconnect", () => !client.connected);
  assert.equal(client.recovered, false);
  assert.deepEqual(heard.slice(-3), [27, 28, 29]);
});

test("the log names the size that a short window needs", async (t) => {
  const [node] = await start(t, 1, { "namespaces./kept.recovery.max_bytes": 8000 });
  await connectAll(crowd(t, 1, () => ({ namespace: "/kept", token: tokenOf("u") })), node);
  await ok(node, "batch", { calls: range(30).map(() => ({ emit: note({ namespace: "/kept", rooms: ["nobody"] }, 0) })) });
  await node.until("the advice", () => /recovery window is too short.*\/kept.*max_bytes\D+[1-9]\d{6}/.test(node.output));
});

test("push.max_keys refuses a new key and names itself, and a known key still holds", async (t) => {
  const [node] = await start(t, 1, { "push.max_keys": 2 });
  const answers = [];
  for (const key of ["a", "b", "c", "a"]) answers.push(await call(node, "emit", note({ everyone: true }, 0), { "idempotency-key": key }));
  assert.deepEqual(answers.map(({ status, repeated }) => [status, repeated]), [[200, undefined], [200, undefined], [429, undefined], [200, true]]);
  assert.match(answers[2].error.message, /has 2 idempotency keys.*push\.max_keys/);
});
