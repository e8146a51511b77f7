// `make bench-changes`: how long a change for many sockets takes, and how long other emits wait meanwhile.

import { setTimeout as delay } from "node:timers/promises";
import { parseArgs } from "node:util";
import { FLOTILLA } from "../../../workers/test/lib/cluster.mjs";
import { until } from "../lib/until.mjs";
import { call, note } from "../push/push.mjs";
import { Crowds, MAX_CROWD } from "../storms/crowds.mjs";
import { LightClient } from "../storms/light-client.mjs";
import { portOf, tokenOf } from "../storms/setups.mjs";
import { changesForAll } from "./calls.mjs";
import { Site } from "./site.mjs";

const EMIT_INTERVAL_MS = 40;
/** A node frees the old state after a change, which could also delay emits. */
const AFTER_CALL_MS = 1000;
const GOAL_MS = 250;
/** The changes concern `/`. Each namespace has a delivery task of its own. */
const NAMESPACES = { same: "/", other: "/recoverable" };

const { values } = parseArgs({
  options: {
    sockets: { type: "string", default: "1000000" },
    clients: { type: "string", default: String(Math.min(30_000, 3 * MAX_CROWD)) },
    setup: { type: "string", default: "recovery" },
  },
});
if (!/^\d+$/.test(values.sockets)) throw new Error("--sockets must be a number, such as 1000000");
if (!/^\d+$/.test(values.clients) || Number(values.clients) > 3 * MAX_CROWD)
  throw new Error(`--clients must be a number up to ${3 * MAX_CROWD} with this \`ulimit -n\``);

/**
 * Emits to a bystander, until the returned function is called.
 * @param {Site} site @param {string} namespace @param {LightClient} bystander
 */
function watchBystander(site, namespace, bystander) {
  const waits = [];
  const results = [];
  bystander.onEvent = (sentAt) => waits.push(performance.now() - sentAt);
  const emit = () => call(site.nodes[1], "emit", note({ namespace, rooms: ["bystander"] }, performance.now()));
  const timer = setInterval(() => results.push(emit().catch(() => ({}))), EMIT_INTERVAL_MS).unref();
  return async () => {
    clearInterval(timer);
    const sent = (await Promise.all(results)).filter(({ status }) => status === 200).length;
    await until("the emits to the bystander", () => waits.length >= sent);
    waits.sort((a, b) => a - b);
    return { median: waits[waits.length >> 1], longest: waits.at(-1), failed: results.length - sent };
  };
}

/** @param {Site} site @param {Map<string, LightClient>} bystanders @param {() => Promise<unknown>} change */
async function measure(site, bystanders, change) {
  const term = async () => Math.max(...(await site.metrics("raft_term")));
  await site.settle();
  const firstTerm = await term();
  const watches = [...bystanders].map(([namespace, bystander]) => watchBystander(site, namespace, bystander));
  const began = performance.now();
  await change();
  const seconds = (performance.now() - began) / 1000;
  await site.untilApplied();
  await delay(AFTER_CALL_MS);
  const [same, other] = await Promise.all(watches.map((stop) => stop()));
  const elections = (await term()) - firstTerm;
  if (elections > 0 || same.failed + other.failed > 0) process.exitCode = 1;
  return {
    "call, s": Number(seconds.toFixed(2)),
    "median emit, ms": Math.round(same.median),
    "longest, ms": Math.round(same.longest),
    "in another namespace": Math.round(other.longest),
    [`within ${GOAL_MS} ms`]: Math.max(same.longest, other.longest) <= GOAL_MS,
    "failed emits": same.failed + other.failed,
    elections,
  };
}

/** @param {number} prepared @param {number} live */
async function measureAll(prepared, live) {
  const site = new Site(FLOTILLA, prepared, values.setup.split("+"));
  const crowds = new Crowds(live, {}, true);
  for (const signal of ["SIGINT", "SIGTERM"])
    process.removeAllListeners(signal).once(signal, () => site.stop().then(() => process.exit(1)));
  const rows = {};
  try {
    // Pings would keep the nodes from becoming idle between the calls.
    await site.startNodes({
      apps: "relay",
      "admin_ui.password": undefined,
      "auth.namespaces": "*",
      "engine.ping_interval": "1h",
    });
    await crowds.ask("paced", site.nodes);
    const bystanders = new Map();
    for (const namespace of Object.values(NAMESPACES)) {
      const bystander = new LightClient({ namespace, token: tokenOf("bystander") });
      if (!(await bystander.connect(portOf(site.nodes[2])))) throw new Error("a bystander was refused");
      await bystander.ask(["join", "bystander"]);
      bystanders.set(namespace, bystander);
    }
    for (const [name, change] of Object.entries(changesForAll(site, { everyone: true, except: ["bystander"] }))) {
      console.error(`${Math.round(performance.now() / 1000)} s: ${name}`);
      rows[name] = await measure(site, bystanders, change);
    }
  } finally {
    console.log(`${prepared} prepared sockets, ${live} live clients, set-up: ${values.setup}`);
    console.table(rows);
    crowds.kill();
    await site.stop();
  }
}

if (Number(values.sockets) > 0) await measureAll(Number(values.sockets), 0);
if (Number(values.clients) > 0) await measureAll(0, Number(values.clients));
