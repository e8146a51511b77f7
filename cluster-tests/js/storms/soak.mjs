// `make soak`: three nodes and workers under a steady load of connects, tokens, sessions and idempotency keys.
// Fails unless their memory, open files and disks are flat: the peaks of the last third are compared with those of the second.

import { randomUUID } from "node:crypto";
import { readdirSync, statSync } from "node:fs";
import { Agent, request } from "node:http";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { anonymousKiB } from "../../../workers/test/lib/usage.mjs";
import { pick } from "../lib/random.mjs";
import { within } from "../lib/until.mjs";
import { KEY } from "../push/push.mjs";
import { LightClient } from "./light-client.mjs";
import { greetings, portOf, range, startSetup, tokenOf } from "./setups.mjs";

const MINUTES = Number(process.env.MINUTES || 60);
if (!(MINUTES >= 1)) throw new Error("MINUTES must be a number from 1. The load needs about 15 to fill all tables");
const CLIENTS = 2000;
/** What happens twice a second. */
const [CONNECTS, PUSHES, SESSION_WRITES, EVENTS] = [15, 100, 10, 25];
/** A peak may exceed the earlier one by a tenth, and by this much. */
const SLACK = { "memory, MiB": 4, files: 16, "disk, MiB": 4 };

const { cluster, workers } = await startSetup(3, ["workers", "recovery"], { "push.address": "127.0.0.1:0", "push.keys": KEY });
const { nodes } = cluster;
const counts = { connects: 0, recovered: 0, pushes: 0, events: 0, received: 0, failures: 0 };
const agent = new Agent({ keepAlive: true, maxSockets: 32 });
let users = 0;

function newClient() {
  const user = users++;
  return Object.assign(new LightClient({ token: tokenOf(`u${user}`, 7200 + 60 * MINUTES) }), { user, onEvent: () => (counts.received += 1) });
}

async function ask(client, ...events) {
  counts.events += events.length;
  // A worker sends no ack if an emit of its handler has failed.
  const answers = await within("an ack", client.ask(...events)).catch((error) => [{ error }]);
  if (answers.some((answer) => answer?.error)) counts.failures += 1;
}

async function enter(client) {
  counts.connects += 1;
  if (!(await client.connect(portOf(pick(nodes))))) counts.failures += 1;
  else if (client.recovered) counts.recovered += 1;
  else await ask(client, ...greetings(client.user));
}

/** A third of the clients log out, a third vanish, and a third recover. */
async function replace(at) {
  const [client, way] = [clients[at], at % 3];
  const closed = client.connected && new Promise((resolve) => (client.onClose = resolve));
  if (way === 0) client.leave();
  else client.cut();
  await within("the end of a connection", closed);
  await enter((clients[at] = way === 2 ? client : newClient()));
}

function push(call, body) {
  counts.pushes += 1;
  const headers = { authorization: `Bearer ${KEY}`, "idempotency-key": randomUUID() };
  return new Promise((resolve) => {
    const asking = request(`http://${pick(nodes).addresses.push}/v1/${call}`, { method: "POST", headers, agent }, (answer) => {
      answer.resume().on("end", () => resolve(answer.statusCode));
    });
    asking.on("error", resolve).end(JSON.stringify(body));
  }).then((status) => (counts.failures += Number(status !== 200)));
}

function bytesBelow(directory) {
  const sizes = readdirSync(directory, { recursive: true }).map((name) => statSync(join(directory, name), { throwIfNoEntry: false }));
  return sizes.reduce((sum, file) => sum + 512 * (file?.blocks ?? 0), 0);
}

/** The largest value of any node, and of any worker. */
function sample() {
  const memory = (running) => anonymousKiB(running) / 1024;
  const files = ({ pid }) => readdirSync(`/proc/${pid}/fd`).length;
  const disk = ({ addresses }) => bytesBelow(join(cluster.directory, addresses.name)) / 2 ** 20;
  const most = (processes, read) => Math.round(Math.max(...processes.map(read)));
  return {
    "node: memory, MiB": most(nodes, memory),
    "node: files": most(nodes, files),
    "node: disk, MiB": most(nodes, disk),
    "worker: memory, MiB": most(workers, memory),
    "worker: files": most(workers, files),
  };
}

const clients = range(CLIENTS).map(newClient);
const peaks = [{}, {}, {}];
try {
  for (let at = 0; at < CLIENTS; at += 100) await Promise.all(clients.slice(at, at + 100).map(enter));
  const began = performance.now();
  for (let round = 0, minutes = 0; minutes < MINUTES; round += 1, minutes = (performance.now() - began) / 60_000) {
    const pause = sleep(500);
    await Promise.all(range(CONNECTS).map((at) => replace((round * CONNECTS + at) % CLIENTS)));
    const someone = () => ({ session: { user: `u${pick(clients).user}` } });
    await Promise.all([
      ...range(PUSHES).map(() => push("emit", { to: someone(), event: "msg", args: ["x".repeat(100)] })),
      ...range(SESSION_WRITES).map(() => push("set_session", { to: someone(), set: { seen: round } })),
      ...range(EVENTS).map(() => ask(pick(clients), ["dm", pick(clients).id, round])),
      pause,
    ]);
    if (round % 10 !== 0) continue;
    const [now, third] = [sample(), peaks[Math.floor((3 * minutes) / MINUTES)]];
    for (const [name, value] of Object.entries(now)) third[name] = Math.max(third[name] ?? 0, value);
    if (round % 120 === 0) console.log(`${minutes.toFixed(0)} min`, JSON.stringify({ ...now, ...counts }));
  }
} finally {
  for (const client of clients) client.cut();
  agent.destroy();
  await cluster.stop();
}
console.table({ "first third": peaks[0], "second third": peaks[1], "last third": peaks[2] });
console.log(JSON.stringify(counts));
const growing = Object.keys(peaks[2]).filter((name) => peaks[2][name] > 1.1 * peaks[1][name] + SLACK[name.split(": ")[1]]);
for (const name of growing) console.log(`not flat: ${name}`);
if (counts.failures > 0) console.log(`${counts.failures} connects or calls have failed`);
process.exitCode = Number(growing.length > 0 || counts.failures > 0);
