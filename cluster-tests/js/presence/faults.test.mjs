// The backend's table through deaths and restarts of nodes.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { FLOTILLA } from "../../../workers/test/lib/cluster.mjs";
import { until } from "../lib/until.mjs";
import { ok } from "../push/push.mjs";
import { Backend, WEBHOOK_SECRET, range, startSite, untilList } from "./site.mjs";

const keysOf = (clients) => clients.map(({ user }) => `user:${user} ${user}`);
const typesOf = (events) => events.map(({ type }) => type);

test("of 200 users of a killed leader, only the 100 who do not return have left, each once", async (t) => {
  const site = await startSite(t, 3, { "cluster.lease": "5s", "presence.grace": "10s" });
  const [{ backend }, leader] = [site, await site.leader()];
  const clients = range(200).map((at) => site.open(leader, `u${at}`));
  await backend.untilTable(keysOf(clients));
  assert.equal(await leader.metric("flotilla_sockets"), clients.length);
  const [before, returning] = [backend.events.length, clients.slice(100)];
  for (const client of clients.slice(0, 100)) client.io.reconnection(false);
  await leader.stop("SIGKILL");
  await backend.untilTable(keysOf(returning), 90_000);
  assert.deepEqual(typesOf(backend.events.slice(before)), range(100).map(() => "left"));
  assert.deepEqual(await site.members(await site.leader(), clients.map(({ user }) => `user:${user}`)), keysOf(returning).sort());
});

test("a rolling restart that rotates the secret causes no event", async (t) => {
  const site = await startSite(t, 3, { "presence.grace": "1m", drain_timeout: "4s" });
  const { backend } = site;
  const clients = range(Number(process.env.CLIENTS ?? 60)).map((at) => site.open(site.nodes[at % 3], `u${at}`));
  const watcher = await site.connect(site.nodes[0], "w", { rooms: ["presence:user:u0"] });
  await backend.untilTable(keysOf([...clients, watcher]));
  await untilList(watcher, "user:u0", ["u0"]);
  const [events, packets] = [backend.events.length, watcher.packets.length];
  for (const node of site.nodes) {
    await node.stop("SIGTERM");
    await site.resume(node, { "webhook.secrets": `whsec_${"A".repeat(32)},${WEBHOOK_SECRET}` });
    await until("all clients", () => [...clients, watcher].every((client) => client.connected));
  }
  await site.settle();
  assert.deepEqual(typesOf(backend.events.slice(events)), ["joined", "left"], "only those of the mark");
  assert.ok(watcher.packets.slice(packets).every((packet) => packet.members?.length === 1));
});

test("a recovered cluster begins with a reset that has a higher number, and events outlast a kill", async (t) => {
  const site = await startSite(t, 1, { "raft.durability": "os", "presence.grace": "1s" });
  const { backend } = site;
  backend.before = (response) => response.writeHead(503).end();
  const client = await site.connect(site.nodes[0], "7");
  await until("a waiting event", async () => (await site.nodes[0].metric("flotilla_presence_queue_events")) === 1);
  await until("a warning", () => /does not take events of presence.*503/.test(site.nodes[0].output));
  client.close();
  const [node] = site.nodes;
  await node.stop("SIGKILL");
  backend.before = () => false;
  await site.resume(node);
  await until("both events", () => backend.heard("user:7").length === 2);

  await site.connect(node, "8");
  await backend.untilTable(["user:8 8"]);
  const before = backend.events.length;
  await node.stop("SIGKILL");
  execFileSync(FLOTILLA, ["recover", "--data-dir", node.settings.data_dir], { stdio: "pipe" });
  await site.resume(node);
  await until("a reset", () => backend.events.length > before);
  assert.equal(backend.events[before].type, "reset");
  await backend.untilTable(["user:8 8"]);
});

test("a failing event is isolated and named, a reset ends the jam, and a new URL gets all members", async (t) => {
  const site = await startSite(t, 1, { "raft.durability": "os", "presence.grace": "1h" });
  const [{ backend }, [node]] = [site, site.nodes];
  backend.before = (response, events) => events.some(({ room }) => room === "doc:2") && response.writeHead(500).end();
  await site.connect(node, "7", { rooms: ["doc:1", "doc:2"] }, { reconnection: false });
  await until("the warning", () => /keeps failing.*doc:2/.test(node.output), () => node.output);
  await backend.untilTable(["doc:1 7"]);
  await ok(node, "leave", { to: { rooms: ["user:7"] }, rooms: ["doc:2"] });
  backend.table.add("user:ghost ghost");
  await ok(node, "reset_presence", {});
  await backend.untilTable(["doc:1 7", "user:7 7"]);

  await until("the confirmation", async () => (await node.metric("flotilla_presence_queue_events")) === 0);
  const next = await new Backend().start(t);
  await node.stop("SIGTERM");
  await site.resume(node, { "webhook.url": next.url });
  await next.untilTable(["doc:1 7", "user:7 7"]);
});
