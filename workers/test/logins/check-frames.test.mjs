// What a node does with the frames that admit a client, with a raw worker at its own node and at another one.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { startCluster, untilWorkers } from "../lib/cluster.mjs";
import { rawClient } from "../lib/raw-client.mjs";
import { MANUAL_CHECKS, newAsk, rawWorker } from "../lib/raw-worker.mjs";

const OPTIONAL = "/optional";
const REQUIRED = "/required";
const RECOVERY = {
  "namespaces./optional.recovery.skip_middlewares": true,
  "namespaces./required.recovery.skip_middlewares": false,
};
const VOLATILE = 1;
const DIRECT = 16;
const FROM_CHECK = 32;

async function link(t, cluster, hello = {}) {
  await untilWorkers(cluster.nodes, 0);
  const worker = await rawWorker(t, cluster, cluster.nodes[0], hello, MANUAL_CHECKS);
  await untilWorkers(cluster.nodes, 1);
  return worker;
}

/** Sends the frames, and waits until all nodes have applied their changes. */
async function apply(worker, namespace, ...frames) {
  const ask = newAsk();
  worker.send(...frames, ["sockets_join", namespace, ["nobody"], [], ["nowhere"], ask]);
  await worker.answered(ask);
}

const emit = (namespace, name, flags = 0) => ["emit", namespace, [], [], [name], 0, flags, 0, 0];

/** Resolves to the claim of a socket that has `data`, and has missed one event. */
async function goOffline(t, worker, node, namespace) {
  const client = await rawClient(t, node.url);
  client.send("connect", namespace, {});
  const number = worker.sockets.get((await client.first("connect", namespace)).data.sid);
  await apply(worker, namespace, ["data", number, { kept: 1 }]);
  client.send("event", namespace, ["sync"], 0);
  const [, , , , ack] = await worker.take("event", number);
  worker.send(["ack", number, [], 0, ack]);
  await client.first("ack", namespace);
  client.close();
  await worker.take("disconnected", number);
  await apply(worker, namespace, emit(namespace, "missed"));
  return client.claim(namespace);
}

/** Resolves to the client, and to the worker's frame `connect`. */
async function comeBack(t, worker, node, namespace, claim, client) {
  client ??= await rawClient(t, node.url);
  client.send("connect", namespace, claim);
  const isOwn = ([kind, , , , name, , , connection]) =>
    kind === "connect" && name === namespace && connection.id === client.sid;
  const connect = await client.until("the check", () => worker.frames.find(isOwn));
  return { client, connect, number: connect[1] };
}

/** Resolves to the `data` of each listed socket, by id. A fetch waits until all nodes have got the earlier frames. */
async function fetchData(worker, namespace, rooms = []) {
  const ask = newAsk();
  worker.send(["fetch", namespace, rooms, [], ask]);
  const [, , rows, isComplete] = await worker.take("sockets", ask);
  assert.ok(isComplete);
  return Object.fromEntries(rows.map(({ id, data }) => [id, data]));
}

async function expectNames(client, names) {
  await client.until(names.join(), () => client.packets.length >= names.length);
  assert.deepEqual(client.names(), names);
}

const CASES = {
  async "packets wait for admit, and events for accept"(t, worker, node, namespace, claim) {
    const { client, connect, number } = await comeBack(t, worker, node, namespace, claim);
    assert.deepEqual([connect[5], connect[9], connect[11].check], [2, { kept: 1 }, namespace.slice(1)]);
    client.send("event", namespace, ["early"]);
    await apply(worker, namespace, emit(namespace, "volatile", VOLATILE), emit(namespace, "live"));
    assert.deepEqual(client.names(), []);
    worker.send(["admit", number]);
    await expectNames(client, ["missed", "connect", "live"]);
    assert.ok(!worker.has("event", number));
    worker.send(["accept", number]);
    await worker.take("event", number);
  },

  async "an emit of the check follows the missed packets, and keeps its place"(t, worker, node, namespace, claim) {
    const { client, connect, number } = await comeBack(t, worker, node, namespace, claim);
    assert.equal(connect[11].holds_emits, true);
    const greet = (name) => ["send", number, [name], 0, FROM_CHECK, 0];
    await apply(worker, namespace, greet("first"), emit(namespace, "a"), greet("second"), emit(namespace, "b"));
    await fetchData(worker, namespace);
    assert.deepEqual(client.names(), []);
    worker.send(["admit", number]);
    await expectNames(client, ["missed", "connect", "first", "a", "second", "b"]);
  },

  async "a fetch lists a socket only behind its admit, and with its data"(t, worker, node, namespace, claim) {
    const neighbour = await rawClient(t, node.url);
    neighbour.send("connect", namespace, {});
    const { sid } = (await neighbour.first("connect", namespace)).data;
    const { connect, number } = await comeBack(t, worker, node, namespace, claim);
    const id = connect[3];
    // A node answers a question for one socket in another way than one for several.
    assert.deepEqual(await fetchData(worker, namespace, [id]), {});
    assert.deepEqual(await fetchData(worker, namespace, [id, sid]), { [sid]: {} });
    worker.send(["data", number, { user: 7 }], ["admit", number]);
    assert.deepEqual(await fetchData(worker, namespace, [id]), { [id]: { user: 7 } });
  },

  async "a client that leaves its check for another node keeps its data"(t, worker, node, namespace, claim, nodes) {
    await comeBack(t, worker, node, namespace, claim);
    const other = nodes.find((it) => it !== node);
    assert.deepEqual((await comeBack(t, worker, other, namespace, claim)).connect[9], { kept: 1 });
  },

  async "a refused client gets only the emits of its check"(t, worker, node, namespace, claim) {
    const { client, number } = await comeBack(t, worker, node, namespace, claim);
    client.send("event", namespace, ["early"]);
    await apply(worker, namespace, emit(namespace, "direct", DIRECT), ["send", number, ["private"], 0, 0, 0]);
    worker.send(["send", number, ["why"], 0, FROM_CHECK, 0], ["refuse", number, { message: "no" }]);
    await expectNames(client, namespace === REQUIRED ? ["why", "connect_error"] : ["connect", "why", "disconnect"]);
    await worker.take("disconnected", number);
    assert.ok(!worker.has("event", number));

    // After `connect_error`, a page may try other credentials. After a disconnect, it gets a new socket.
    const next = await comeBack(t, worker, node, namespace, claim);
    if (namespace === REQUIRED) worker.send(["admit", next.number]);
    await expectNames(next.client, namespace === REQUIRED ? ["missed", "private", "connect"] : ["connect"]);
  },

  async "the check can await an ack"(t, worker, node, namespace, claim) {
    const { client, number } = await comeBack(t, worker, node, namespace, claim);
    const ask = newAsk();
    worker.send(["send", number, ["hint"], 0, FROM_CHECK, 0], ["send", number, ["password"], 0, FROM_CHECK, ask]);
    await expectNames(client, ["connect", "hint", "password"]);
    client.send("ack", namespace, ["swordfish"], client.packets[2].id);
    assert.deepEqual(await worker.answered(ask), { complete: true, answers: ["swordfish"], codes: [] });
    worker.send(["admit", number]);
    await expectNames(client, ["connect", "hint", "password", "missed"]);
  },

  async "a check that fails for now leaves the socket recoverable"(t, worker, node, namespace, claim) {
    for (const verdict of ["accept", "refuse"]) {
      const { client, connect, number } = await comeBack(t, worker, node, namespace, claim);
      worker.send(["close", connect[2]], [verdict, number, {}]);
      await client.until("the close", () => client.isClosed);
      assert.deepEqual(client.names(), []);
    }
    const { client, connect, number } = await comeBack(t, worker, node, namespace, claim);
    assert.deepEqual(connect[9], { kept: 1 });
    worker.send(["admit", number]);
    await expectNames(client, ["missed", "connect"]);
  },

  async "a recovery that fails is checked once"(t, worker, node, namespace) {
    const { client, connect } = await comeBack(t, worker, node, namespace, { pid: "A".repeat(40) });
    assert.equal((await client.first("connect", namespace)).data.sid, connect[3]);
  },
};

test("the check of a recovered socket", async (t) => {
  const cluster = await startCluster(t, 1, RECOVERY);
  const other = await cluster.addNode(RECOVERY);

  await t.test("with one worker", async (t) => {
    const worker = await link(t, cluster);
    for (const [name, run] of Object.entries(CASES))
      for (const namespace of [OPTIONAL, REQUIRED])
        for (const node of cluster.nodes)
          await t.test(`${name}: ${namespace}, ${node === other ? "remote" : "local"}`, async (t) =>
            run(t, worker, node, namespace, await goOffline(t, worker, node, namespace), cluster.nodes),
          );

    await t.test("a second namespace does not wait for the handlers of the first", async (t) => {
      const claims = [await goOffline(t, worker, other, OPTIONAL), await goOffline(t, worker, other, REQUIRED)];
      const first = await comeBack(t, worker, other, OPTIONAL, claims[0]);
      const { client, number } = await comeBack(t, worker, other, REQUIRED, claims[1], first.client);
      worker.send(["admit", first.number], ["admit", number], ["accept", first.number]);
      await expectNames(client, ["missed", "connect", "missed", "connect"]);
      client.send("event", REQUIRED, ["hello"]);
      await apply(worker, REQUIRED);
      assert.ok(!worker.has("event", number));
      worker.send(["accept", number]);
      await worker.take("event", number);
    });

    await t.test("a required check guards the last packets of a disconnected socket", async (t) => {
      const claim = await goOffline(t, worker, other, REQUIRED);
      await apply(worker, REQUIRED, ["sockets_disconnect", REQUIRED, [], [], false]);
      worker.onConnect = (number) => [["refuse", number, {}]];
      await expectNames((await comeBack(t, worker, other, REQUIRED, claim)).client, ["connect_error"]);
      worker.onConnect = (number) => [["accept", number]];
      await expectNames((await comeBack(t, worker, other, REQUIRED, claim)).client, [
        "missed",
        "connect",
        "disconnect",
      ]);
    });
  });

  await t.test("the next worker takes the check of a lost one over", async (t) => {
    const lost = await link(t, cluster);
    const { client, connect } = await comeBack(t, lost, other, REQUIRED, await goOffline(t, lost, other, REQUIRED));
    lost.ws.terminate();
    const worker = await link(t, cluster);
    const number = await client.until("the socket", () => worker.sockets.get(connect[3]));
    assert.equal((await worker.take("connect", number))[11].check, "required");
    worker.send(["refuse", number, {}]);
    await expectNames(client, ["connect_error"]);
  });
});

test("a client is closed if too much is held for it, or if its check never ends", async (t) => {
  for (const limit of [
    { "outbox.max_packets": 20, "socketio.connect_timeout": "1h" },
    { "socketio.connect_timeout": "5s" },
  ]) {
    const cluster = await startCluster(t, 1, { ...RECOVERY, ...limit });
    const [node] = cluster.nodes;
    const worker = await link(t, cluster);
    const { client, number } = await comeBack(t, worker, node, OPTIONAL, await goOffline(t, worker, node, OPTIONAL));
    worker.send(...Array(30).fill(emit(OPTIONAL, "live")));
    await worker.take("disconnected", number);
    await client.until("the close", () => client.isClosed);
    assert.deepEqual(client.names(), []);
    await node.until("no socket", async () => (await node.metric("flotilla_worker_sockets")) === 0);
  }
});

test("held packets count towards outbox.max_total_bytes", async (t) => {
  const limits = { "outbox.max_bytes": 2e6, "outbox.max_total_bytes": 2e6, "socketio.connect_timeout": "1h" };
  const cluster = await startCluster(t, 1, { ...RECOVERY, ...limits });
  const [node] = cluster.nodes;
  const worker = await link(t, cluster);
  const clients = [];
  for (const namespace of [OPTIONAL, REQUIRED]) {
    clients.push((await comeBack(t, worker, node, namespace, await goOffline(t, worker, node, namespace))).client);
    worker.send(...Array(3).fill(emit(namespace, "x".repeat(400_000))));
  }
  await node.until("a close", () => clients.some((client) => client.isClosed));
  await node.until("the warning", () => /max_total_bytes exceeded/.test(node.output));
});

test("clients wait beyond no_worker_timeout for a worker that is slow or full", async (t) => {
  const cluster = await startCluster(t, 1, { "gateway.no_worker_timeout": "10ms", "gateway.max_pending_frames": 1 });
  const [node] = cluster.nodes;
  const worker = await link(t, cluster, { allow_request: true });
  const allow = async () => worker.send(["verdict", (await worker.take("request"))[1], null]);
  const [first] = await Promise.all([rawClient(t, node.url), allow()]);
  worker.ws.pause();
  const opening = Array.from({ length: 6 }, () => rawClient(t, node.url));
  await node.until("a full worker", async () => (await node.metric("flotilla_worker_pending_frames")) >= 4);
  for (const namespace of ["/", "/new"]) first.send("connect", namespace, {});
  await delay(500);
  worker.ws.resume();
  for (let count = 0; count < opening.length; count += 1) await allow();
  for (const client of await Promise.all(opening)) assert.ok(client.sid);
  for (const namespace of ["/", "/new"]) await first.first("connect", namespace);
});

test("the sockets of a connection share a session, unless their worker separates them", async (t) => {
  for (const [separate_sessions, count] of [
    [true, 2],
    [false, 1],
  ]) {
    const cluster = await startCluster(t, 1);
    const worker = await link(t, cluster, { separate_sessions });
    const client = await rawClient(t, cluster.nodes[0].url);
    for (const namespace of ["/red", "/blue"]) client.send("connect", namespace, {});
    const frames = [await worker.take("connect"), await worker.take("connect")];
    assert.equal(new Set(frames.map((frame) => frame[11].session)).size, count);
  }
});
