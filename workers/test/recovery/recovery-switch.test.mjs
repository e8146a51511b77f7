// While an operator turns recovery on or off, only some nodes have it. Here, the workers' node lacks it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { PASSES_HANDSHAKES, path, startCluster, until } from "../lib/cluster.mjs";

async function startMixed(t, settings, recovery) {
  const cluster = await startCluster(t, 1, settings);
  const [plain] = cluster.nodes;
  const first = await cluster.addNode({ ...settings, "recovery.max_age": "2m", ...recovery });
  const second = await cluster.addNode({ ...settings, "recovery.max_age": "2m", ...recovery });
  await cluster.start(3);
  const worker = await cluster.worker("recovering.js", [plain]);
  return { cluster, plain, first, second, worker };
}

const untilMetric = (node, name, value) =>
  node.until(`${name} ${value}`, async () => (await node.metric(`flotilla_${name}`)) === value);

test("a client recovers all emits of a node without recovery, but gets a new socket after a visit there", async (t) => {
  const { plain, first, second } = await startMixed(t);
  const [client, sender] = await Promise.all([connect(t, first.url), connect(t, plain.url)]);
  let received = 0;
  client.on("called", () => (received += 1));
  for (const member of [client, sender]) await ask(member, "join", "deck");

  async function missEmitAndReturnTo(node) {
    const ended = next(client, "disconnect");
    client.io.engine.close();
    await ended;
    await next(sender.emit("call", "deck"), "called");
    client.io.uri = node.url;
    client.io.opts = { ...client.io.opts, port: new URL(node.url).port };
    await next(client.connect(), "connect");
    await ask(client, "join", "deck");
    return [Boolean(client.recovered), received];
  }

  assert.deepEqual(await missEmitAndReturnTo(second), [true, 1]);
  assert.deepEqual(await missEmitAndReturnTo(plain), [false, 1]);
  assert.deepEqual(await missEmitAndReturnTo(first), [false, 1]);
  assert.deepEqual(await missEmitAndReturnTo(second), [true, 2]);
});

test("a new worker at a node without recovery serves the newer connection of each socket", async (t) => {
  const { cluster, plain, first, second, worker } = await startMixed(t, PASSES_HANDSHAKES, {
    "recovery.skip_middlewares": true,
  });
  // Whichever node announces its sockets first, one older connection comes last.
  const moves = [
    [first, second],
    [second, first],
  ];
  const old = await Promise.all(moves.map(([from]) => connect(t, from.url)));
  for (const [at, client] of old.entries()) await ask(client, "join", `room ${at}`);
  // The nodes have the `done` of the joins when they answer this.
  for (const client of old) await ask(client, "seen");
  await worker.stop("SIGKILL");
  for (const node of [first, second]) await untilMetric(node, "worker_waiting_connections", 1);
  for (const client of old) client.emit("note", "last", () => {}).io.engine.close();
  for (const node of [first, second]) await untilMetric(node, "connections", 0);
  const clients = moves.map(([, to], at) => Object.assign(open(t, to.url), { _pid: old[at]._pid }));
  await until("the recoveries", () => clients.every((client) => client.connected && client.recovered));

  cluster.spawn(path("test/apps/recovering.js"), [plain]);
  for (const node of [first, second]) await untilMetric(node, "worker_sockets", 1);
  for (const [at, client] of clients.entries()) await next(client.emit("call", `room ${at}`), "called");
});
