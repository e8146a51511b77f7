// `make bench-changes`: how long a change for all sockets takes, and how long other emits wait meanwhile.

import { setTimeout as delay } from "node:timers/promises";
import { parseArgs } from "node:util";
import { FLOTILLA } from "../../../workers/test/lib/cluster.mjs";
import { until } from "../lib/until.mjs";
import { call, note } from "../push/push.mjs";
import { LightClient } from "../storms/light-client.mjs";
import { portOf, tokenOf } from "../storms/setups.mjs";
import { changesForAll } from "./calls.mjs";
import { Site } from "./site.mjs";

const EMIT_INTERVAL_MS = 40;
/** A node frees the old state after a change, which could also delay emits. */
const AFTER_CALL_MS = 1000;

const { values } = parseArgs({
  options: { sockets: { type: "string", default: "1000000" }, setup: { type: "string", default: "recovery" } },
});
if (!/^[1-9]\d*$/.test(values.sockets)) throw new Error("--sockets must be a number, such as 1000000");

const site = new Site(FLOTILLA, Number(values.sockets), values.setup.split("+"));
const bystander = new LightClient({ namespace: "/kept", token: tokenOf("bystander") });
const term = async () => Math.max(...(await site.metrics("raft_term")));

/** @returns {Promise<boolean>} whether the emit has succeeded */
const emit = () =>
  call(site.nodes[1], "emit", note({ namespace: "/kept", everyone: true }, performance.now())).then(
    ({ status }) => status === 200,
    () => false,
  );

/** @param {() => Promise<unknown>} change */
async function measure(change) {
  await site.settle();
  const firstTerm = await term();
  const waits = [];
  const results = [];
  bystander.onEvent = (sentAt) => waits.push(performance.now() - sentAt);
  const timer = setInterval(() => results.push(emit()), EMIT_INTERVAL_MS).unref();
  const began = performance.now();
  await change();
  const seconds = (performance.now() - began) / 1000;
  await site.untilApplied();
  await delay(AFTER_CALL_MS);
  clearInterval(timer);
  const sent = (await Promise.all(results)).filter(Boolean).length;
  await until("the emits to the bystander", () => waits.length >= sent);
  const elections = (await term()) - firstTerm;
  if (elections > 0 || sent < results.length) process.exitCode = 1;
  waits.sort((a, b) => a - b);
  return {
    "call, s": Number(seconds.toFixed(2)),
    "median emit, ms": Math.round(waits[waits.length >> 1]),
    "longest, ms": Math.round(waits.at(-1)),
    "failed emits": results.length - sent,
    elections,
  };
}

for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => site.stop().then(() => process.exit(1)));
const rows = {};
try {
  await site.startNodes({ apps: "push", "admin_ui.password": undefined });
  if (!(await bystander.connect(portOf(site.nodes[2])))) throw new Error("the bystander was refused");
  for (const [name, change] of Object.entries(changesForAll(site))) {
    console.error(`${Math.round(performance.now() / 1000)} s: ${name}`);
    rows[name] = await measure(change);
  }
} finally {
  console.log(`${site.size} prepared sockets, set-up: ${values.setup}`);
  console.table(rows);
  await site.stop();
}
