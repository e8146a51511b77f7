// `make soak`: three nodes, and workers of both languages, under a steady load while nodes and workers restart.
// Memory and disks must be flat: the peaks of the last third are compared with those of the second.
// After all clients have left, open files, the nodes' gauges and the applications' records must be back at their start.

import { setTimeout as sleep } from "node:timers/promises";
import { Load } from "./soak-load.mjs";
import { PATIENCE, Site } from "./soak-site.mjs";

const MINUTES = Number(process.env.MINUTES || 60);
if (!(MINUTES >= 1)) throw new Error("MINUTES must be a number from 1");
/** In a shorter run, the tables and the log are still filling. */
const IS_LONG = MINUTES >= 45;
/** A peak may exceed the earlier one by a tenth, and by this much. */
const SLACK = { "memory, MiB": 4, "disk, MiB": 4 };
/** Open files follow the clients, which each restart moves. So they count at the end, with room for links to peers. */
const FILES_SLACK = 32;
const ROUND_MS = 1000;
/** The cluster keeps an idempotency key for five minutes. Only a long run waits for that. */
const SLOW_TABLE = /table="idempotency/;
const SETTLE_MS = IS_LONG ? 2 * PATIENCE : PATIENCE / 2;

const ends = [];
const site = new Site({ after: (end) => ends.push(end) }, PATIENCE);
const FAULTS = {
  "SIGTERM for node 2": () => site.restartNode(1, "SIGTERM"),
  "SIGTERM for a Python worker": () => site.restartWorker("Python", "SIGTERM"),
  "SIGKILL for node 3": () => site.restartNode(2, "SIGKILL"),
  "SIGKILL for a Node.js worker": () => site.restartWorker("Node.js", "SIGKILL"),
  "SIGKILL for node 2": () => site.restartNode(1, "SIGKILL"),
  "SIGTERM for a Node.js worker": () => site.restartWorker("Node.js", "SIGTERM"),
  "SIGTERM for node 3": () => site.restartNode(2, "SIGTERM"),
  "SIGKILL for a Python worker": () => site.restartWorker("Python", "SIGKILL"),
};
/** Each fault occurs at least once, and once in each third of an hour. */
const FAULT_PAUSE_MS = Math.min(120_000, (MINUTES * 60_000) / (Object.keys(FAULTS).length + 2));

const violations = [];
const peaks = [{}, {}, {}];
const began = performance.now();
const say = (...words) => console.log(`${((performance.now() - began) / 60_000).toFixed(1)} min:`, ...words);

function violate(description) {
  violations.push(description);
  say("VIOLATION:", description);
}

/** Turns a failure into a violation, so that the run goes on. */
async function attempt(what, work) {
  try {
    await work();
  } catch (error) {
    violate(`${what}: ${error.stack}`);
  }
}

/** Repeats `findProblems` until its list is empty, or for `ms`. Resolves to the last list. */
async function settle(what, ms, findProblems) {
  const deadline = performance.now() + ms;
  for (let turn = 0; ; turn += 1) {
    const problems = await findProblems().catch((error) => [`${what}: ${error.message}`]);
    if (problems.length === 0 || performance.now() > deadline) return problems;
    if (turn % 10 === 0) say(`waiting for ${what}. ${problems.length} to go, such as:`, problems[0]);
    await sleep(3000);
  }
}

async function injectFaults(end) {
  const faults = Object.entries(FAULTS);
  for (let turn = 0; turn < faults.length || performance.now() + 2 * FAULT_PAUSE_MS < end; turn += 1) {
    await sleep(FAULT_PAUSE_MS);
    const [name, inject] = faults[turn % faults.length];
    say(name);
    await attempt(name, inject);
  }
}

async function runLoad(load) {
  const start = performance.now();
  const duration = MINUTES * 60_000;
  let hasFaults = true;
  injectFaults(start + duration).then(() => (hasFaults = false));
  let last = { time: start, cpuMs: site.cpuMs() };
  for (let round = 0; hasFaults || performance.now() - start < duration; round += 1) {
    await attempt("a round of the load", () => load.round(round));
    await sleep(ROUND_MS);
    if (round % 5 !== 0) continue;
    await attempt("a measurement", () => {
      const now = { time: performance.now(), cpuMs: site.cpuMs() };
      const usage = site.usage();
      const third = peaks[Math.min(2, Math.floor((3 * (now.time - start)) / duration))];
      for (const [name, value] of Object.entries(usage)) third[name] = Math.max(third[name] ?? 0, value);
      if (now.time - last.time < Math.min(60_000, duration / 4)) return;
      const cores = Number(((now.cpuMs - last.cpuMs) / (now.time - last.time)).toFixed(2));
      say(JSON.stringify({ cores, ...usage, ...load.counts, "temporary failures": load.failures }));
      say(JSON.stringify(Object.fromEntries(site.reports())));
      last = now;
    });
  }
}

async function differencesFrom(start) {
  const now = await site.holdings();
  const names = Object.keys({ ...start, ...now }).filter((name) => IS_LONG || !SLOW_TABLE.test(name));
  const changed = names.filter((name) =>
    name.endsWith(": files") ? !(now[name] <= start[name] + FILES_SLACK) : (now[name] ?? 0) !== (start[name] ?? 0),
  );
  return changed.map((name) => `${name} is ${now[name]}, and was ${start[name]} at the start`);
}

async function soak(load) {
  // Nothing waits for a worker or a peer in a cluster without clients.
  let start;
  const problems = await settle("an idle cluster", PATIENCE, async () => {
    start = await site.holdings();
    const busy = Object.keys(start).filter((name) => start[name] > 0 && /pending_frames|peer_queue/.test(name));
    return busy.map((name) => `${name} is ${start[name]} before the load`);
  });
  problems.forEach(violate);
  say(`watching ${Object.keys(start).length} gauges and records`);

  await runLoad(load);
  const unserved = await settle("all clients to be served", PATIENCE, async () => {
    const count = await load.countUnserved();
    return count > 0 ? [`${count} clients are not served after the last restart`] : [];
  });
  unserved.forEach(violate);

  load.leave();
  say("all clients have left");
  (await settle("the gauges and records of the start", SETTLE_MS, () => differencesFrom(start))).forEach(violate);

  for (const [description, count] of load.refusals) violate(`${count} times, ${description}`);
  for (const [name, count] of Object.entries(load.counts)) if (count === 0) violate(`the load has had no ${name}`);
  say(JSON.stringify({ ...load.counts, "temporary failures": load.failures }));
}

function checkPeaks() {
  const rows = Object.keys(peaks[0]).map((name) => {
    const [first, second, last] = peaks.map((third) => third[name]);
    const slack = SLACK[name.split(": ")[1]];
    if (IS_LONG && slack && !(last <= 1.1 * second + slack))
      violate(`${name} is not flat: ${first}, ${second}, ${last}`);
    return [name, { "first third": first, "second third": second, "last third": last }];
  });
  console.table(Object.fromEntries(rows));
  if (!IS_LONG) console.log("This run is too short to show whether these peaks are flat");
}

for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => process.exit(1));
process.on("exit", () => ends.forEach((end) => end()));
process.on("uncaughtException", (error) => violate(`the soak has failed: ${error.stack}`));

const load = new Load(site.nodes);
await attempt("the soak has ended early", async () => {
  await site.start();
  await soak(load);
});
load.leave();
site.crashes().forEach(violate);
for (const [message, count] of site.messages()) console.log(`${String(count).padStart(6)} × ${message}`);
checkPeaks();
console.log(violations.length > 0 ? `${violations.length} violations:\n- ${violations.join("\n- ")}` : "no violations");
process.exit(Number(violations.length > 0));
