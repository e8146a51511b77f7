// Nodes of the last release and of this version keep the same packets for recovery.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster, FLOTILLA } from "../../../workers/test/lib/cluster.mjs";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { NEWEST_RELEASE, releasedProgram } from "../../../workers/test/lib/releases.mjs";
import { untilStatesAreEqual } from "../lib/states.mjs";
import { until } from "../lib/until.mjs";
import { KEY, ok, open } from "./push.mjs";

const SETTINGS = {
  apps: "relay",
  "push.address": "127.0.0.1:0",
  "push.keys": KEY,
  "raft.durability": "os",
  "raft.snapshot_interval": 100,
  "recovery.max_age": "1h",
  "recovery.max_bytes": "64 KiB",
  "session.index": "username",
};
const NAMESPACES = ["/", "/recoverable"];
const ROUNDS = 15;

/** A client in the room `a`. `messages` has what it has received. */
async function member(t, node, namespace) {
  const client = await untilConnected(open(t, node.url + namespace));
  client.messages = [];
  client.on("msg", (message) => client.messages.push(message));
  await client.emitWithAck("join", "a");
  await client.emitWithAck("login", "ann");
  return client;
}

/** Emits all kinds of packets, and returns those that each member of the namespace must get. */
async function emitAll(node, sender, label) {
  const binary = Buffer.from(label);
  for (let room = 0; room < 10; room += 1) sender.emit("room", `nobody ${room}`, "ü".repeat(20 * room));
  sender.emit("room", "a", `${label} room`);
  sender.emit("room", "nobody", label);
  sender.emit("bcast", `${label} all`);
  sender.emit("room", "a", binary);
  sender.emit("tell", { team: "nobody" }, label);
  await sender.emitWithAck("tell", { username: "ann" }, `${label} filter`);
  for (const except of [["a"], ["muted"], [sender.id, "a"]]) {
    const to = { namespace: sender.nsp, rooms: ["a", "b"], except };
    await ok(node, "emit", { to, event: "msg", args: [`${label} except`] });
  }
  return [`${label} room`, `${label} all`, binary, `${label} filter`, `${label} except`];
}

test("a mixed cluster has equal digests with a full shared window", async (t) => {
  const released = releasedProgram(t, NEWEST_RELEASE);
  if (!released) return;
  const programs = [released, FLOTILLA, FLOTILLA];
  const cluster = new Cluster(programs);
  t.after(() => cluster.stop());
  const { nodes } = await cluster.start(3, SETTINGS);
  const groups = [];
  for (const namespace of NAMESPACES) {
    groups.push({ clients: await Promise.all(nodes.map((node) => member(t, node, namespace))), expected: [] });
  }

  for (let round = 0; round < ROUNDS; round += 1) {
    const at = round % nodes.length;
    for (const { clients, expected } of groups) expected.push(...(await emitAll(nodes[at], clients[at], `${round}`)));
  }
  for (const { clients, expected } of groups) {
    await until("all messages", () => clients.every((client) => client.messages.length >= expected.length));
    for (const client of clients) assert.deepEqual(client.messages, expected);
  }
  const kept = await nodes[0].metric("flotilla_recovery_window_bytes");
  assert.ok(kept > 60_000 && kept <= 65_536, `the windows have ${kept} bytes`);
  // The disks then have the windows that the running nodes have computed.
  await until("a snapshot on each node", () => nodes.every(({ output }) => output.includes("snapshot taken")));
  const described = nodes.map(({ addresses, settings }, at) => {
    return { id: settings["node.name"], addresses, machine: { dataDir: settings.data_dir }, program: programs[at] };
  });
  await untilStatesAreEqual(described, 60_000);
});
