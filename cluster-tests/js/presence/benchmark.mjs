// `make bench-presence`: the CPU time that presence adds on three nodes, and its largest cases.
// `--baseline PROGRAM` adds a column for another version without presence. `--only` selects `costs`, `members`, `outage` or `watchers`.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Cluster } from "../../../workers/test/lib/cluster.mjs";
import { totalCpuMs } from "../../../workers/test/lib/usage.mjs";
import { until } from "../lib/until.mjs";
import { SETTINGS } from "../push/push.mjs";
import { LightClient } from "../storms/light-client.mjs";
import { portOf } from "../storms/setups.mjs";
import { Backend, WEBHOOK_SECRET, range, tokenOf } from "./site.mjs";

const { values } = parseArgs({ options: { baseline: { type: "string" }, only: { type: "string" }, rounds: { type: "string", default: "5" } } });
const PATIENCE = 300_000;

/** The CPU time of all threads of these processes, in µs. It includes threads that have ended. */
const cpu = (nodes) => nodes.reduce((sum, node) => sum + 1000 * totalCpuMs(node), 0);

async function cpuOf(nodes, work) {
  const before = cpu(nodes);
  await work();
  return cpu(nodes) - before;
}

/** Runs `work` for each item, 200 at a time. */
function each(items, work) {
  const left = [...items.entries()].reverse();
  return Promise.all(range(200).map(async () => {
    while (left.length > 0) await work(...left.pop().reverse());
  }));
}

/** Calls `measure` with a cluster, its backend if it has presence, and a function that makes clients. */
async function withCluster({ hasPresence, program }, measure) {
  const [cluster, ends] = [new Cluster([program, program, program]), []];
  const backend = hasPresence ? await new Backend().start({ after: (end) => ends.push(end) }) : undefined;
  const presence = backend && { "presence.rooms": "user:*,doc:*", "presence.keys": "name", "presence.notify": "webhook" };
  const webhook = backend && { "webhook.url": backend.url, "webhook.secrets": WEBHOOK_SECRET };
  function clientsOf(count, rooms = () => []) {
    const token = (at) => tokenOf(`u${at}`, { session: { name: `User ${at}` }, rooms: rooms(at), may_join: ["doc:*"] });
    const clients = range(count).map((at) => new LightClient({ token: token(at) }));
    ends.push(() => clients.forEach((client) => client.cut()));
    return clients;
  }
  try {
    const { nodes } = await cluster.start(3, { ...SETTINGS, "cluster.lease": "4s", "raft.durability": "os", ...presence, ...webhook });
    const connect = (clients, at = nodes) => each(clients, async (client, n) => assert.ok(await client.connect(portOf(at[n % at.length]))));
    const untilMembers = (count) => until(`${count} members`, () => !backend || backend.table.size === count, () => backend.table.size, PATIENCE);
    await sleep(1500);
    const result = await measure({ nodes, backend, clientsOf, connect, untilMembers });
    assert.deepEqual(backend?.faults ?? [], []);
    return result;
  } finally {
    for (const end of ends) end();
    await cluster.stop();
  }
}

async function change(client, event, room) {
  assert.deepEqual(await client.ask([event, room]), [undefined]);
}

/** µs for each operation, until the backend has heard of it. */
async function costs({ nodes, clientsOf, connect, untilMembers }) {
  const clients = clientsOf(6000);
  const connects = await cpuOf(nodes, () => connect(clients).then(() => untilMembers(clients.length)));
  const visits = await cpuOf(nodes, () => each(range(20_000), async (number) => {
    for (const event of ["join", "leave"]) await change(clients[number % clients.length], event, `doc:${number % 600}`);
  }).then(() => untilMembers(clients.length)));
  const stays = await cpuOf(nodes, () => each(range(24_000), (number) => change(clients[number % clients.length], "join", `doc:${Math.floor(number / 10)}`))
    .then(() => untilMembers(5 * clients.length)));
  return { "connect with a token": connects / clients.length, "join, then leave": visits / 40_000, "join that makes a member": stays / 24_000 };
}

/** 10,000 users in ten rooms each. Their node dies, and they come back to the two others. */
async function members({ nodes, backend, clientsOf, connect, untilMembers }) {
  const [leader] = nodes;
  assert.equal(await leader.metric("flotilla_raft_is_leader"), 1);
  const clients = clientsOf(10_000, (at) => range(9).map((room) => `doc:${room}:${Math.floor(at / 10)}`));
  const filling = await cpuOf([leader], () => connect(clients, [nodes[2]]).then(() => untilMembers(100_000)));
  await sleep(2000);
  const [rest, memory, events] = [await cpuOf([leader], () => sleep(10_000)), nodes.map((node) => node.residentMiB()), backend?.events.length];
  const storm = await cpuOf([leader], async () => {
    await nodes[2].stop("SIGKILL");
    await connect(clients, nodes.slice(0, 2));
    await sleep(16_000);
  });
  return {
    "leader, all arrive, CPU ms": filling / 1000,
    "leader at rest, CPU ms a second": rest / 10_000,
    "leader, storm and 16 s, CPU ms": storm / 1000,
    "events in the storm": backend ? backend.events.length - events : 0,
    "leader, MiB": memory[0],
    "follower, MiB": memory[1],
  };
}

/** The backend is down while 10,000 members come and go, 300,000 times in all. */
async function outage({ nodes, backend, clientsOf, connect, untilMembers }) {
  const [clients, memory] = [clientsOf(1000), []];
  await connect(clients).then(() => untilMembers(clients.length));
  backend.before = (response) => response.writeHead(503).end();
  for (const round of range(31)) {
    const [event, count] = round % 2 === 0 ? ["join", 11_000] : ["leave", 1000];
    await each(clients, (client, at) => client.ask(...range(10).map((room) => [event, `doc:${room}:${at % 100}`])));
    await until("the roster", async () => (await nodes[1].metric("flotilla_presence_members")) === count);
    memory.push(nodes[1].residentMiB());
  }
  const waiting = await nodes[1].metric("flotilla_presence_queue_events");
  backend.before = () => false;
  await until("an empty queue", async () => (await nodes[1].metric("flotilla_presence_queue_events")) === 0, undefined, PATIENCE);
  await backend.untilTable(range(1000).flatMap((at) => [`user:u${at}`, ...range(10).map((room) => `doc:${room}:${at % 100}`)].map((room) => `${room} u${at}`)));
  return { "events that waited": waiting, "follower at first, MiB": memory[0], "after 150,000 events": memory[14], "after 310,000": memory[30] };
}

/** 5,000 users enter one room within 10 s, and all watch it. */
async function watchers({ nodes, clientsOf }) {
  const clients = clientsOf(5000, () => ["doc:1", "presence:doc:1"]);
  const counts = clients.map((client, at) => ((client.onEvent = ({ members, count }) => members === null && counts[at].push(count)), []));
  const spent = await cpuOf(nodes, async () => {
    await Promise.all(clients.map((client, at) => sleep(2 * at).then(() => client.connect(portOf(nodes[at % 3])))));
    await until("the last count", () => counts.every((heard) => heard.at(-1) === clients.length));
  });
  return { "most counts for one watcher": Math.max(...counts.map((heard) => heard.length)), "all nodes, CPU ms": spent / 1000 };
}

const [WITH, WITHOUT] = [{ "with presence": { hasPresence: true } }, { without: {} }];
const median = (numbers) => Number(numbers.toSorted((a, b) => a - b)[numbers.length >> 1].toFixed(1));
for (const [measure, columns, rounds] of [
  [costs, { ...(values.baseline && { baseline: { program: values.baseline } }), ...WITHOUT, ...WITH }, Number(values.rounds)],
  [members, { ...WITHOUT, ...WITH }, 1],
  [outage, WITH, 1],
  [watchers, WITH, 1],
]) {
  if (values.only && values.only !== measure.name) continue;
  const rows = {};
  for (const [name, column] of range(rounds).flatMap(() => Object.entries(columns))) {
    for (const [row, value] of Object.entries(await withCluster(column, measure))) ((rows[row] ??= {})[name] ??= []).push(value);
  }
  for (const row of Object.values(rows)) for (const name of Object.keys(row)) row[name] = median(row[name]);
  console.table(rows);
}
