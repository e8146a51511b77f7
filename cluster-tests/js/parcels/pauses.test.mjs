// All nodes pause together, as when their virtual machines do.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { unique } from "../lib/client.mjs";
import { until } from "../lib/until.mjs";
import { counted, heardBy, membersOf, message, range, start, withParcels } from "./parcels.mjs";

const LEASE_MS = 10_000;

test("a pause of all nodes that outlasts the lease loses no parcel, and closes no socket", async (t) => {
  const { nodes } = await start(t, Array(5).fill({}), { apps: "relay", "cluster.lease": `${LEASE_MS}ms` });
  const room = unique("room");
  const clients = await membersOf(t, nodes, room);
  const agreed = [];
  const lastAgreed = new Map();
  let [sent, isSending] = [0, true];
  async function keepSending(client) {
    while (isSending) {
      const number = sent++;
      const [error] = await client.ask("room", room, message(number));
      if (error) continue;
      agreed.push(number);
      lastAgreed.set(client, number);
    }
  }
  const sending = Promise.all(range(8).map((at) => keepSending(clients[at % clients.length])));
  // Each node refuses emits until its own lease is renewed, and would refuse the fence too.
  const progress = () => {
    const [goal, first] = [agreed.length + 30, sent];
    const isDone = () => agreed.length >= goal && clients.every((client) => lastAgreed.get(client) >= first);
    return until("more acks at each node", isDone, () => ({ sent, agreed: agreed.length }));
  };

  try {
    await withParcels(nodes, nodes, progress);
    for (const node of nodes) node.child.kill("SIGSTOP");
    await sleep(LEASE_MS * 1.2);
    for (const node of nodes) node.child.kill("SIGCONT");
    await withParcels(nodes, nodes, progress);
  } finally {
    isSending = false;
  }
  await sending;

  const heard = await heardBy(clients);
  assert.deepEqual(heard, clients.map(() => heard[0]));
  assert.equal(new Set(heard[0]).size, heard[0].length);
  assert.deepEqual(agreed.filter((number) => !heard[0].includes(number)), []);
  assert.deepEqual(clients.flatMap((client) => client.disconnects), []);
  assert.equal(await counted(nodes, "lost"), 0);
});
