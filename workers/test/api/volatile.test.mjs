// A worker's volatile emit arrives in the order of its other emits, or not at all.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate, setTimeout as delay } from "node:timers/promises";
import { ask, connect, next } from "../lib/clients.mjs";
import { startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { connected, serve } from "../lib/servers.mjs";

const ROUNDS = 100;

/** Returns an array that gathers the arguments of the event `number`. */
function record(client) {
  const events = [];
  client.on("number", (...args) => events.push(args));
  return events;
}

/** The odd numbers are volatile. The worker itself drops such a packet right behind one for the same target. */
async function alternate(reliable, volatile) {
  for (let number = 0; number < 2 * ROUNDS; number += 2) {
    reliable.emit("number", number);
    await setImmediate();
    volatile.volatile.emit("number", number + 1, "text");
    await setImmediate();
  }
  reliable.emit("number", 2 * ROUNDS);
}

test("on three nodes", async (t) => {
  const cluster = await startCluster(t, 3, { "namespaces./kept.recovery.max_age": "2m" });
  const io = await serve(t, cluster);
  await untilWorkers(cluster.nodes, 1);

  for (const name of ["/", "/kept"]) {
    await t.test(`volatile emits in ${name} neither overtake other emits nor fall behind`, async (t) => {
      const namespace = io.of(name);
      for (const node of cluster.nodes) {
        const [client, socket] = await connected(t, namespace, node.url + name);
        socket.join("game");
        for (const [reliable, volatile] of [
          [namespace.to("game"), namespace.to("game")],
          [socket, namespace],
          [namespace, socket],
        ]) {
          const events = record(client);
          await alternate(reliable, volatile);
          await until("the last emit", () => events.some(([number]) => number === 2 * ROUNDS));
          const numbers = events.map(([number]) => number);
          assert.deepEqual(
            numbers,
            numbers.toSorted((one, other) => one - other),
          );
          assert.equal(numbers.filter((number) => number % 2 === 0).length, ROUNDS + 1);
          assert.ok(numbers.length > ROUNDS + 1, "volatile emits arrive");
        }
        client.close();
      }
    });
  }

  await t.test("a volatile emit behind another emit can have an ack", async (t) => {
    const [client, socket] = await connected(t, io, cluster.nodes[1].url);
    client.on("double", (number, ack) => ack(2 * number));
    io.emit("first");
    await setImmediate();
    assert.equal(await ask(socket.volatile, "double", 21), 42);
  });

  await t.test("a recovery replays no volatile emit", async (t) => {
    const kept = io.of("/kept");
    const [client] = await connected(t, kept, `${cluster.nodes[1].url}/kept`);
    const witness = record(await connect(t, `${cluster.nodes[1].url}/kept`));
    kept.emit("offset");
    await next(client, "offset");
    client.io.engine.close();
    await until("a lost connection", () => !client.connected);
    await alternate(kept, kept);
    await until("the last emit", () => witness.some(([number]) => number === 2 * ROUNDS));
    const events = record(client);
    await next(client.connect(), "connect");
    await until("the last emit", () => events.some(([number]) => number === 2 * ROUNDS));
    assert.deepEqual([client.recovered, events.length], [true, ROUNDS + 1]);
  });
});

test("without a quorum, volatile emits arrive although the emits between them wait", async (t) => {
  const cluster = await startCluster(t, 3, { "cluster.lease": "4s" });
  const io = await serve(t, cluster);
  const [client] = await connected(t, io, cluster.nodes[0].url);
  await Promise.all(cluster.nodes.slice(1).map((node) => node.stop("SIGKILL")));
  const events = record(client);
  await until("three volatile emits", async () => {
    io.to(client.id).emit("number", "reliable");
    io.volatile.emit("number", "volatile");
    await delay(200);
    return events.length >= 3;
  });
  assert.deepEqual(new Set(events.flat()), new Set(["volatile"]));
});
