// Measures one fault in a new cluster, and prints the figures as JSON: unshare --net node trial.mjs FAULT SYSTEM RUN

import assert from "node:assert/strict";
import { networkInterfaces } from "node:os";
import { setTimeout as delay } from "node:timers/promises";
import { next, open } from "../../../../workers/test/lib/clients.mjs";
import { path } from "../../../../workers/test/lib/cluster.mjs";
import { FAULTS } from "./faults.mjs";
import { Site } from "./site.mjs";

const CLIENTS = 45;
const ROOM_SIZE = 5;
const INTERVAL_MS = 1000;
const LOGIN_INTERVAL_MS = 500;

assert.deepEqual(networkInterfaces(), {}, "this needs a network of its own; run make bench-outages");
const [name, system, run] = process.argv.slice(2);
const fault = FAULTS[name];
const hooks = { after: (end) => process.on("exit", end) };
process.setMaxListeners(0);
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
const site = new Site(hooks);
hooks.after(() => site.saveLogs(path(`../target/bench-outages/${name}/${system}-${run}`)));

const now = () => performance.now();
let arrivals = 0;

/** Each attempt takes the next address, as with round-robin DNS. */
function arrive(room) {
  let turn = arrivals++;
  const entrance = () => site.entrances[turn++ % site.entrances.length];
  // Only a client that begins with polling can be relayed.
  const polling = fault.balancer === "round-robin" && { transports: ["polling", "websocket"] };
  const client = open(hooks, entrance(), { reconnection: true, auth: { room }, ...polling });
  client.io.on("reconnect_attempt", () => (client.io.uri = entrance()));
  return client;
}

async function addUser(number) {
  const room = `room ${Math.floor(number / ROOM_SIZE)}`;
  const user = { room, client: arrive(room), events: [], heard: new Set() };
  await next(
    user.client.on("said", (id) => user.heard.add(id)),
    "connect",
  );
  setInterval(() => {
    const event = { id: `${number}.${user.events.length}`, room, sentAt: now() };
    user.events.push(event);
    user.client.emit("say", event.id, () => (event.ackedAt = now()));
  }, INTERVAL_MS);
  return user;
}

/** Returns the time from which each user has sent an event with an ack. */
async function untilServed(users) {
  const since = now();
  const isServed = ({ events }) => events.some(({ sentAt, ackedAt }) => sentAt > since && ackedAt);
  await site.until("an ack for each client", () => users.every(isServed));
  return since;
}

const redisAt = system.startsWith("official") ? (Number(run) + 1) % site.hosts.length : undefined;
await site.start({
  redisAt,
  hasRecovery: system.endsWith("recovery"),
  settings: fault.settings,
  balancer: fault.balancer,
});
const users = [];
while (users.length < CLIENTS)
  users.push((await Promise.all([addUser(users.length), delay(INTERVAL_MS / CLIENTS)]))[0]);
await fault.prepare?.(site);
await untilServed(users);
// The runs meet the health checks of HAProxy at different times.
await delay(run * 700);
const centre = await site.centre();
const victim = { centre, each: site.hosts[run] }[fault.victim] ?? site.hosts.find((host) => host !== centre);
const reconnectsBefore = users.flatMap(({ client }) => client.disconnectReasons.splice(0)).length;

const began = now();
let deadAt;
for (const { child } of site.processes)
  child.stderr.on("data", (text) => text.includes("declaring a node dead") && (deadAt ??= now()));
const logins = [];
const visits = setInterval(() => {
  const at = now();
  const visitor = arrive("visitors");
  logins.push(next(visitor, "connect").then(() => (visitor.close(), now() - at)));
}, LOGIN_INTERVAL_MS);
await fault.inject(victim);
await untilServed(users);
clearInterval(visits);
// A node that returns can still close its clients.
await delay(3000);
const ended = await untilServed(users);
await untilServed(users);

const isMeasured = ({ sentAt }) => sentAt > began - INTERVAL_MS && sentAt < ended;
const events = users.flatMap((user) => user.events.filter(isMeasured));
const handled = new Set(site.processes.flatMap(({ output }) => output.match(/(?<=^handled ).*/gm) ?? []));
const stayed = users.filter(({ client }) => client.disconnectReasons.length === 0);
const ticks = site.processes
  .flatMap(({ output }) => [...output.matchAll(/^ticked (\S+) (\d+)/gm)])
  .map(([, id, at]) => ({ id, sentAt: Number(at) - performance.timeOrigin }))
  .filter(isMeasured);
const broadcastsFor = (room) => [...ticks, ...events.filter((it) => it.room === room && handled.has(it.id))];
const missed = new Set(stayed.flatMap(({ room, heard }) => broadcastsFor(room).filter(({ id }) => !heard.has(id))));
const waitsOf = (user) =>
  user.events
    .filter(isMeasured)
    .map(({ sentAt }) => user.events.find((it) => it.sentAt >= sentAt && it.ackedAt).ackedAt - sentAt);
const seconds = (ms) => Math.round(ms / 100) / 10;
const figures = {
  Disconnected: CLIENTS - stayed.length,
  "Lost events": events.filter(({ id }) => !handled.has(id)).length,
  "All served after, s": seconds(Math.max(...users.flatMap(waitsOf))),
  "Broadcasts that connected clients miss": missed.size,
  "Longest login, s": seconds(Math.max(...(await Promise.all(logins)))),
  "Declared dead after, s": seconds(deadAt - began),
  "Reconnects before": reconnectsBefore,
};
console.log(JSON.stringify(figures));
process.exit();
