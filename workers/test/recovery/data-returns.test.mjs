// `socket.data` returns as it was at a reconnect, a handover and a crash, or its client gets a new socket.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect, next } from "../lib/clients.mjs";
import { startCluster, untilWorkers } from "../lib/cluster.mjs";
import { rawWorker } from "../lib/raw-worker.mjs";
import { abandon, cut, returnTo } from "../lib/returns.mjs";

const SEAMLESS = { FLOTILLA_HANDOVER: "seamless" };
/** A raw worker would otherwise get a recovered socket twice. */
const WITHOUT_CHECK = { "recovery.skip_middlewares": true };

const start = (t, count, settings) => startCluster(t, count, { "recovery.max_age": "2m", ...settings });

const untilDetached = (node) =>
  node.until("a detached socket", async () => (await node.metric("flotilla_detached_sockets")) > 0);
const untilHandled = (node) =>
  node.until("no unhandled frame", async () => (await node.metric("flotilla_worker_pending_frames")) === 0);

test("values that JSON would change return at each kind of reconnect, at a handover and after a crash", async (t) => {
  const cluster = await start(t, 3);
  const [first, second, third] = cluster.nodes;
  const worker = await cluster.worker("typed.js", [first], SEAMLESS);
  await untilWorkers(cluster.nodes, 1);
  const client = await connect(t, second.url);
  await ask(client, "fill");
  await ask(client, "start timer", "guest");
  const [shown, depth] = await ask(client, "show");
  assert.match(shown, /'cat\\ud83d'.*Set\(1\).*Map\(1\) \{ 1n => <Buffer/is);
  const check = async (step) => assert.deepEqual([step, await ask(client, "show")], [step, [shown, depth, false]]);

  // A reader makes the node parse the data, which must not replace the exact text.
  assert.ok((await ask(client, "fetch")).includes("user"));
  await cut(client);
  await untilDetached(first);
  await returnTo(client, third);
  await check("a noticed loss");
  for (const node of [third, second]) {
    await abandon(t, client);
    await returnTo(client, node);
    await check("an unnoticed loss");
  }

  await cluster.worker("typed.js", [first], SEAMLESS);
  await untilWorkers(cluster.nodes, 2);
  await worker.stop("SIGTERM");
  await check("a handover");
  assert.equal(
    worker.output.match(/FlotillaWarning: .*/g).join(),
    worker.output.match(/FlotillaWarning: socket.data\["timer"\].*/)[0],
  );
  assert.doesNotMatch(worker.output, /\(node:\d+\)/);

  await Promise.all([second.stop("SIGKILL"), next(client, "disconnect")]);
  await returnTo(client, first);
  await check("a crash");
});

for (const app of ["stored.js", "stored.py", "stored_data.py"]) {
  test(`${app}: the last event of a lost connection changes its rooms and data, and the end handlers do not`, async (t) => {
    const cluster = await start(t, 3);
    const [own, other] = cluster.nodes;
    const worker = await cluster.worker(app, [own]);
    await untilWorkers(cluster.nodes, 1);
    for (const [node, from] of [own, other].flatMap((node) => [
      [node, "lobby"],
      [node, null],
    ])) {
      const client = await connect(t, node.url);
      await ask(client, "store", "lobby", "lobby");
      worker.child.kill("SIGSTOP");
      await cut(client.emit("move", from, "game"));
      await untilDetached(node);
      worker.child.kill("SIGCONT");
      await untilHandled(node);
      // Late data goes into the copy, and replaces that of the detached socket.
      await node.until("the late data", async () => (await node.metric("flotilla_detached_data_bytes")) === 0);
      await returnTo(client, node);
      const found = [client.recovered, await ask(client, "load"), await ask(client, "rooms")];
      assert.deepEqual(found, [true, "game", [from ? "game" : "lobby"]]);
      client.disconnect();
    }
  });
}

test("the late data of a worker reaches the next one, which handles the remaining events", async (t) => {
  const cluster = await start(t, 3);
  const [own, other] = cluster.nodes;
  for (const node of [own, other]) {
    await untilWorkers(cluster.nodes, 0);
    const worker = await rawWorker(t, cluster, own, {}, { stallsAt: ([kind]) => kind === "event" });
    await untilWorkers(cluster.nodes, 1);
    const client = await connect(t, node.url);
    const [number] = worker.sockets.values();
    client.emit("first").emit("second");
    await worker.take("event");
    await worker.take("event");
    await cut(client);
    await worker.take("disconnected");
    worker.send(["data", number, { handled: "first" }], ["done", 1]);
    worker.ws.close();
    const successor = await rawWorker(t, cluster, own);
    const { 9: data } = await successor.take("connect");
    assert.deepEqual(data, { handled: "first" });
    await successor.take("disconnected");
    await untilHandled(node);
    successor.ws.close();
  }
});

for (const app of ["stored.js", "stored.py"]) {
  test(`${app}: a client whose data is too large gets a new socket, until the data fits again`, async (t) => {
    const cluster = await start(t, 3, { "gateway.max_data_bytes": 30_000 });
    const [own, other] = cluster.nodes;
    const worker = await cluster.worker(app, [own], SEAMLESS);
    await untilWorkers(cluster.nodes, 1);
    const withValues = async (node, ...values) => {
      const client = await connect(t, node.url);
      // The node has the data of an event at the latest when it has answered the next one.
      for (const value of ["admin", ...values]) await ask(client, "store", value, null);
      await ask(client, "load");
      await untilHandled(node);
      return client;
    };
    const [tooLarge, large] = ["x".repeat(31_000), "x".repeat(20_000)];
    const losses = [cut, (client) => abandon(t, client)];
    for (const [lose, from, to] of losses.flatMap((lose) => [
      [lose, own, own],
      [lose, other, own],
    ])) {
      for (const values of [[tooLarge], [tooLarge, large]]) {
        const client = await withValues(from, ...values);
        await lose(client);
        await returnTo(client, to);
        const expected = values.length === 1 ? [false, "nothing"] : [true, large];
        assert.deepEqual([client.recovered, await ask(client, "load")], expected);
        client.disconnect();
      }
    }

    const [closed, kept] = [await withValues(other, tooLarge), await withValues(other, large)];
    // A change of the next worker must not make the old data count as current.
    await cluster.worker(app, [own], { ...SEAMLESS, MARKS_SOCKETS: "1" });
    await untilWorkers(cluster.nodes, 2);
    await Promise.all([next(closed, "disconnect"), worker.stop("SIGTERM")]);
    await returnTo(closed, own);
    assert.deepEqual([closed.recovered, await ask(kept, "load"), kept.disconnectReasons], [false, large, []]);
  });
}

test("flotilla_worker saves the other keys beside a value that is not JSON, and names its key once", async (t) => {
  const cluster = await start(t, 1);
  const worker = await cluster.worker("stored_data.py");
  const client = await connect(t, cluster.nodes[0].url);
  for (const role of ["admin", "guest"]) await ask(client, "spoil", role);
  await cut(client);
  await returnTo(client, cluster.nodes[0]);
  assert.deepEqual([client.recovered, await ask(client, "load")], [true, "guest"]);
  assert.equal(worker.output.match(/socket.data\['other'\] is not saved/g).length, 1);
});

test("flotilla_worker reports data that is too large for a message, and its client gets a new socket", async (t) => {
  const cluster = await start(t, 1);
  const worker = await cluster.worker("stored_data.py");
  const client = await connect(t, cluster.nodes[0].url);
  await ask(client, "store", "admin", null);
  await ask(client, "inflate");
  await worker.until("the error", () => /cannot be saved.*too large/s.test(worker.output));
  await ask(client, "rooms");
  await cut(client);
  await returnTo(client, cluster.nodes[0]);
  assert.deepEqual([client.recovered, await ask(client, "load")], [false, "nothing"]);
});

test("the newest data returns at each depth near the limit of the node's parser, and when it is large", async (t) => {
  const cluster = await start(t, 3, { "gateway.max_data_bytes": 30_000, ...WITHOUT_CHECK });
  const [first, second] = cluster.nodes;
  const worker = await rawWorker(t, cluster, first);
  await untilWorkers(cluster.nodes, 1);
  const nested = (depth) => JSON.parse("[".repeat(depth) + "]".repeat(depth));
  const cases = [124, 125, 126, 127, 128].map((depth) => [{ deep: nested(depth) }, (client) => abandon(t, client)]);
  // The node's own JSON of this value would be small enough for a detached socket.
  cases.push([{ deep: nested(200), name: "\ud83d".repeat(3000) }, cut]);
  for (const [values, lose] of cases) {
    const client = await connect(t, second.url);
    const { 1: number } = await worker.take("connect");
    for (const role of ["admin", "guest"]) {
      worker.send(["data", number, { ...values, role }], ["join", number, ["all"]], ["send", number, ["set"], 0, 0, 0]);
      await next(client, "set");
    }
    await lose(client);
    await returnTo(client, first);
    const { 9: data } = await worker.take("connect");
    assert.equal(JSON.stringify(data), JSON.stringify({ ...values, role: "guest" }));
  }
});
