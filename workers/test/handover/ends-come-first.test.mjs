// The order of `disconnect` and the next `connection` across workers, and the clients of a crashed worker.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { pause } from "../lib/pause.mjs";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { MANUAL_CHECKS, rawWorker } from "../lib/raw-worker.mjs";
import { cut } from "../lib/returns.mjs";
import { serve } from "../lib/servers.mjs";

const RECOVERY = { "namespaces./.recovery.skip_middlewares": false };
const OWN_WORKERS = { "gateway.prefer_own_workers": true };
const LATE_RECOVERY = /a recovery goes on before/;
const LATE_SOCKETS = /new sockets go on before/;

const startThree = (t, settings) => startCluster(t, 3, { ...OWN_WORKERS, ...settings });

function moveTo(client, node) {
  client.io.uri = node.url;
  client.io.opts = { ...client.io.opts, port: new URL(node.url).port };
  return next(client.connect(), "connect");
}

test("a recovery waits for the old worker, but not for ever", async (t) => {
  const cluster = await startThree(t, RECOVERY);
  const [first, second] = cluster.nodes;
  const old = await rawWorker(t, cluster, first, {}, MANUAL_CHECKS);
  const io = await serve(t, cluster, { node: second });
  await untilWorkers(cluster.nodes, 2);

  async function leaveStalledWorker() {
    const client = await connect(t, first.url);
    old.stallsAt = ([kind]) => kind === "disconnected";
    client.io.engine.close();
    await old.take("disconnected");
    return client;
  }

  const client = await leaveStalledWorker();
  const back = moveTo(client, second);
  await second.until("the claim", async () => (await second.metric("flotilla_worker_sockets")) === 1);
  // A later client passes the recovery.
  const bystander = await connect(t, second.url);
  await until("the bystander's socket", () => io.sockets.sockets.has(bystander.id));
  assert.ok(io.sockets.sockets.size === 1 || LATE_RECOVERY.test(second.output));
  old.resume();
  await back;
  assert.ok(client.recovered);

  const late = await leaveStalledWorker();
  await moveTo(late, second);
  assert.ok(late.recovered);
  await second.until("the warning", () => LATE_RECOVERY.test(second.output));
});

/** The longest lease for which the manual promises the order. Sockets then wait for at most 5 s. */
const LEASE_MS = 4000;
const RIGHT_ORDER = "in,out,in";

/**
 * Kills a node, and moves its clients to another one. Resolves to the distinct orders of their handlers.
 * A silent node is only paused, so it refuses no connection.
 * Late clients return shortly before the lease ends, so their wait has seconds to spare.
 */
async function crashAndReturn(t, { role, kind, isLate, isSilent, flotilla, settings }) {
  const cluster = await startThree(t, {
    ...(kind === "recovered" && RECOVERY),
    "cluster.lease": `${LEASE_MS}ms`,
    ...settings,
  });
  const { leader } = await cluster.nodes[0].status();
  const victim = cluster.nodes.find((node) => (node.settings["node.name"] === leader) === (role === "leader"));
  const others = cluster.nodes.filter((node) => node !== victim);
  const seen = Array.from({ length: 8 }, () => []);
  for (const node of others) {
    (await serve(t, cluster, { node, flotilla })).on("connection", (socket) => {
      const own = seen[socket.handshake.auth.user];
      own.push("in");
      socket.on("disconnect", () => own.push("out")).on("ping", (ack) => ack());
    });
  }
  await untilWorkers(cluster.nodes, 2);
  const clients = await Promise.all(seen.map((_, user) => connect(t, victim.url, { auth: { user } })));
  await Promise.all(clients.map((client) => ask(client, "ping")));
  if (isSilent) {
    await pause(victim.child);
    await Promise.all(clients.map(cut));
  } else await Promise.all([...clients.map((client) => next(client, "disconnect")), victim.stop("SIGKILL")]);
  const [node] = others;
  if (isLate) {
    const names = others.map((other) => other.settings["node.name"]);
    await node.until("a live leader", async () => names.includes((await node.status()).leader));
    await delay(LEASE_MS - 1500);
  }
  await Promise.all(clients.map((client) => moveTo(client, node)));
  await until(
    "all handlers",
    () => seen.every((own) => own.length >= 3),
    () => seen,
  );
  assert.ok(clients.every((client) => Boolean(client.recovered) === (kind === "recovered")));
  return [...new Set(seen.map((own) => own.join()))];
}

describe("a node crashes", { concurrency: 2 }, () => {
  const LONG_LEASE = { "cluster.lease": "1h", "raft.replace_voter_after": "1h" };
  const CASES = {
    "the lease ends old sockets before new ones come": { kind: "new", isLate: true },
    "a refusal ends old sockets before new ones come": {
      kind: "new",
      flotilla: { handover: "reconnect" },
      settings: LONG_LEASE,
    },
    "a claim ends the old socket before its recovery": { kind: "recovered", isSilent: true, settings: LONG_LEASE },
  };
  for (const role of ["follower", "leader"]) {
    for (const [statement, options] of Object.entries(CASES)) {
      test(`after the crash of a ${role}, ${statement}`, async (t) => {
        assert.deepEqual(await crashAndReturn(t, { role, ...options }), [RIGHT_ORDER]);
      });
    }
  }
});

for (const hadClient of [true, false]) {
  test(`before a silent node is declared dead, new sockets wait only if it had a client: ${hadClient}`, async (t) => {
    const cluster = await startThree(t);
    const leader = (await cluster.nodes[0].status()).members.find(({ role }) => role === "leader");
    const [victim, node] = cluster.nodes.filter((it) => it.settings["node.name"] !== leader.name);
    for (const other of cluster.nodes.filter((it) => it !== victim)) await rawWorker(t, cluster, other);
    await untilWorkers(cluster.nodes, 2);
    if (hadClient) await connect(t, victim.url);
    await victim.stop("SIGKILL");
    await node.until("the lost link", () => /lost the link to the peer/.test(node.output));
    await connect(t, node.url);
    await node.until(`a warning: ${hadClient}`, () => LATE_SOCKETS.test(node.output) === hadClient);
  });
}

test("the clients of the only worker learn of its crash, and buffer their events", async (t) => {
  const cluster = await startCluster(t, 1, RECOVERY);
  const [node] = cluster.nodes;
  const crashing = await rawWorker(t, cluster, node, { reconnects: true }, MANUAL_CHECKS);
  const client = open(t, node.url, { reconnection: true, reconnectionDelay: 50 });
  await crashing.take("connected");
  await node.until("a served client", async () => (await node.metric("flotilla_worker_pending_frames")) === 0);
  crashing.ws.terminate();
  assert.equal(await next(client, "disconnect"), "transport close");
  client.emit("later");
  const worker = await rawWorker(t, cluster, node);
  assert.deepEqual((await worker.take("event"))[2], ["later"]);
  assert.ok(client.recovered);
});

test("the crash of a worker with a seamless handover closes no connection", async (t) => {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  const crashing = await rawWorker(t, cluster, node, { reconnects: false });
  const client = await connect(t, node.url);
  await crashing.take("connected");
  await node.until("a served client", async () => (await node.metric("flotilla_worker_pending_frames")) === 0);
  crashing.ws.terminate();
  await untilWorkers([node], 0);
  client.emit("later");
  await (await rawWorker(t, cluster, node)).take("event");
  assert.ok(client.connected);
});
