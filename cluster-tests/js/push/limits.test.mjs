// A limit that stops a packet or a call says so, to the operator or to the caller.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster, FLOTILLA } from "../../../workers/test/lib/cluster.mjs";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { NEWEST_RELEASE, releasedProgram } from "../../../workers/test/lib/releases.mjs";
import { untilStatesAreEqual } from "../lib/states.mjs";
import { until } from "../lib/until.mjs";
import { SETTINGS, connect, note, ok, open, start, tokenFor } from "./push.mjs";

/** With the room of its user, a socket in these rooms can join no other. */
const ALL_ROOMS = Array.from({ length: 16_383 }, (_, number) => `room ${number}`);
const everyone = { everyone: true };

/** Connects a client to each node. Only the last one can join a further room. */
async function fillRooms(t, nodes, rooms = ALL_ROOMS) {
  const clients = await Promise.all(nodes.map((node, sub) => connect(t, node, { sub })));
  const to = { rooms: clients.slice(0, -1).map(({ id }) => id) };
  assert.deepEqual(await ok(nodes.at(-1), "join", { to, rooms }), {});
  return clients;
}

test("the default log names the limit that a client's packet has exceeded", async (t) => {
  const [node] = await start(t, 1);
  const auth = { token: await tokenFor(node, { sub: "7" }) };
  for (const [value, limit] of [
    [Array.from({ length: 11 }, () => Buffer.from("x")), "socketio.max_attachments"],
    [JSON.parse("[".repeat(127) + "]".repeat(127)), "127 levels"],
  ]) {
    for (const transport of ["websocket", "polling"]) {
      const client = await untilConnected(open(t, node.url, auth, { transports: [transport], reconnection: false }));
      const line = RegExp(`INFO.*connection closed.*${client.io.engine.id}.*${limit}.*${client.id}.*${transport}`);
      client.emit("note", value);
      await until("the disconnect", () => !client.connected);
      await node.until(`the line for ${limit}`, () => line.test(node.output));
    }
  }
});

test("a polling client gets its last packets before the log shows its sid", async (t) => {
  const [node] = await start(t, 1);
  const handshake = `${node.url}/socket.io/?EIO=4&transport=polling`;
  const { sid } = JSON.parse((await (await fetch(handshake)).text()).slice(1));
  const url = `${handshake}&sid=${sid}`;
  await fetch(url, { method: "POST", body: '4511-["note"]' });
  await until("the close", () => node.metric('flotilla_connections_closed_total{reason="forced_close"}'));
  assert.ok(!node.output.includes(sid), node.output);
  assert.equal(await (await fetch(url)).text(), "6\x1e1", "a noop and the close packet");
  await node.until("the line", () => node.output.includes(sid));
  assert.equal((await fetch(url)).status, 400);
});

test("the response names each join that has left out sockets", async (t) => {
  const [node] = await start(t, 1);
  const clients = await fillRooms(t, [node, node, node]);
  const join = (to, room) => ({ to, rooms: [room] });
  const single = await ok(node, "join", join(everyone, "last"));
  assert.deepEqual(single.failed_joins, [{ call: 0, sockets: 2 }]);
  assert.match(single.hint, /limit of rooms \(at most 16384\)/);
  const { sockets } = await ok(node, "sockets", { to: { rooms: ["last"] } });
  assert.deepEqual(
    sockets.map(({ id }) => id),
    [clients[2].id],
  );

  const calls = [
    { join: join({ rooms: [] }, "for nobody") },
    { join: join({ session: { user: "0" } }, "other") },
    { join: join(everyone, ALL_ROOMS[0]) },
    { emit: note({ session: { user: 2 ** 53 } }, "to a large number") },
    { join: join(everyone, "other") },
  ];
  const batch = await ok(node, "batch", { calls }, { "idempotency-key": "joins" });
  assert.deepEqual(batch.failed_joins, [
    { call: 1, sockets: 1 },
    { call: 4, sockets: 2 },
  ]);
  assert.match(batch.hint, /2\^53.*limit of rooms \(at most 16384\)/);
});

test("a failed join is reported beside nodes of the last release, and all have the same state", async (t) => {
  const released = releasedProgram(t, NEWEST_RELEASE);
  if (!released) return;
  const programs = [released, released, FLOTILLA];
  const cluster = new Cluster(programs);
  t.after(() => cluster.stop());
  const { nodes } = await cluster.start(3, { ...SETTINGS, "raft.durability": "os" });
  // Below feature level 12, a socket can be in 4,096 rooms.
  await fillRooms(t, nodes, ALL_ROOMS.slice(0, 4095));
  const response = await ok(nodes[2], "join", { to: everyone, rooms: ["last"] });
  assert.deepEqual(response.failed_joins, [{ call: 0, sockets: 2 }]);
  await ok(nodes[0], "join", { to: everyone, rooms: ["other"] });
  const described = nodes.map(({ addresses, settings }, at) => {
    return { id: settings["node.name"], addresses, machine: { dataDir: settings.data_dir }, program: programs[at] };
  });
  await untilStatesAreEqual(described, 60_000);
});
