// A worker's reply to a client of its own node skips the log, and still arrives once and in order.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, next } from "../lib/clients.mjs";
import { startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { newAsk, rawWorker } from "../lib/raw-worker.mjs";

const ROUNDS = process.env.LONG ? 600 : 40;

const send = (socket, value, ask = 0) => ["send", socket, ["value", value], 0, 0, ask, 0];
const emit = (rooms, value) => ["emit", "/", rooms, [], ["value", value], 0, 0, 0, 0];
const entriesOf = (node) => node.metric("flotilla_raft_applied_index");

/** A client of the node, and the only worker there. */
async function startPair(t, cluster, node, process) {
  const worker = await rawWorker(t, cluster, node, { calls: { process, link: 1, sent: 0 } });
  const client = await connect(t, node.url);
  const [, number] = await worker.take("connected");
  const values = [];
  client.on("value", (value) => values.push(value));
  const pair = {
    node,
    worker,
    client,
    number,
    values,
    calls: 0,
    /** Sends each frame as a numbered call, in a message of its own. */
    call: (...frames) => frames.forEach((frame) => worker.send(++pair.calls, frame)),
    async untilValue(value) {
      while (!values.includes(value)) await next(client, "value");
    },
    /** Repeats an action until it has caused no log entry. The node may have entries of its own. */
    untilUnlogged: (action) =>
      until("a reply that skips the log", async () => {
        const before = await entriesOf(node);
        await action(`value ${values.length}`);
        return (await entriesOf(node)) === before;
      }),
  };
  return pair;
}

test("local replies", async (t) => {
  const cluster = await startCluster(t, 3, { "push.address": "127.0.0.1:0" });
  const pairs = [];
  for (const [at, node] of cluster.nodes.entries()) pairs.push(await startPair(t, cluster, node, `process ${at}`));
  await untilWorkers(cluster.nodes, 3);

  await t.test("skip the log at each node, also with an ack", async () => {
    for (const { worker, client, number, call, untilValue, untilUnlogged } of pairs) {
      await untilUnlogged((value) => (call(send(number, value)), untilValue(value)));
      await untilUnlogged(async (value) => {
        const ask = newAsk();
        client.once("value", (_, ack) => ack("got it"));
        worker.send(send(number, value, ask));
        assert.deepEqual((await worker.answered(ask)).answers, ["got it"]);
      });
    }
  });

  await t.test("keep their place among the worker's other calls", async () => {
    for (const { number, client, values, call, untilValue } of pairs) {
      values.length = 0;
      const expected = Array.from({ length: 3 * ROUNDS }, (_, at) => at);
      for (const value of expected) {
        call(value % 3 === 0 ? emit([client.id, "other room"], value) : send(number, value));
        if (value % 7 === 0) await untilValue(value);
      }
      await untilValue(expected.at(-1));
      assert.deepEqual(values, expected);
    }
  });

  await t.test("hardly ever overtake an HTTP call that the worker has awaited, at any node", async () => {
    let overtaken = 0;
    for (let round = 0; round < ROUNDS; round++) {
      for (const { number, client, values, call, untilValue } of pairs) {
        values.length = 0;
        const body = JSON.stringify({ to: { rooms: [client.id] }, event: "value", args: ["pushed"] });
        const response = await fetch(`http://${cluster.nodes[round % 3].addresses.push}/v1/emit`, {
          method: "POST",
          body,
        });
        call(send(number, "reply"));
        assert.ok(response.ok, await response.text());
        await untilValue("pushed");
        await untilValue("reply");
        if (values[0] === "reply") overtaken++;
      }
    }
    t.diagnostic(`${overtaken} of ${3 * ROUNDS} replies came first`);
    // The guarantees allow this at a node that lags.
    assert.ok(overtaken <= (3 * ROUNDS) / 50, `${overtaken} replies came first`);
  });

  await t.test("do not include an emit to the room of a socket's id, which can have guests", async () => {
    const [host, guest] = pairs;
    const ask = newAsk();
    guest.call(["join", guest.number, [host.client.id], ask]);
    await guest.worker.answered(ask);
    await host.untilUnlogged((value) => (host.call(send(host.number, value)), host.untilValue(value)));
    host.call(emit([host.client.id], "for both"));
    await host.untilValue("for both");
    await guest.untilValue("for both");
  });

  for (const [at, nextNode] of [
    [1, "the same node"],
    [2, "another node"],
  ]) {
    await t.test(`are dropped if the worker resends them through ${nextNode}`, async (t) => {
      const pair = pairs[at];
      const { worker, client, number, values, call, untilValue } = pair;
      await pair.untilUnlogged((value) => (call(send(number, value)), untilValue(value)));
      const delivered = pair.calls;
      values.length = 0;
      worker.ws.terminate();
      const calls = { process: `process ${at}`, link: 2, sent: delivered + 1 };
      const second = await rawWorker(t, cluster, cluster.nodes[1], { calls, replaces: worker.welcome.link });
      assert.ok(second.welcome.settled < delivered);
      const name = ["/", client.id, null];
      second.send(delivered, send(name, "again"), delivered + 1, send(name, "lost with the link"));
      await untilValue("lost with the link");
      assert.deepEqual(values, ["lost with the link"]);
    });
  }
});

test("the reply of a Rust handler does not overtake an HTTP call that has returned", async (t) => {
  const { nodes } = await startCluster(t, 3, { apps: "relay", "push.address": "127.0.0.1:0" });
  for (const node of nodes) {
    const client = await connect(t, node.url);
    const body = JSON.stringify({ to: { rooms: [client.id] }, event: "msg", args: ["pushed"] });
    const values = [];
    client.on("msg", (value) => values.push(value));
    for (let round = 0; round < 3 * ROUNDS; round++) {
      const response = await fetch(`http://${nodes[round % 3].addresses.push}/v1/emit`, { method: "POST", body });
      client.emit("dm", client.id, "reply");
      assert.ok(response.ok, await response.text());
      while (values.length < 2) await next(client, "msg");
      assert.deepEqual(values.splice(0), ["pushed", "reply"]);
    }
  }
});
