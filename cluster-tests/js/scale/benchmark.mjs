// What each call costs as the number of sockets grows: `make bench-scale`. BENCHMARKS.md explains the method.

import { parseArgs } from "node:util";
import { FLOTILLA } from "../../../workers/test/lib/cluster.mjs";
import { within } from "../lib/until.mjs";
import { narrowCalls, wideCalls } from "./calls.mjs";
import { PATIENCE, Site } from "./site.mjs";
import { forgetPeak, megabytes, threadsCpuMs, totalCpuMs } from "../../../workers/test/lib/usage.mjs";

/** @typedef {Record<string, Record<string, number>>} Tables The figures of one run, by table and row. A failed call has `NaN`. */

const NARROW = "Calls with a small result: CPU ms of a node";
const WIDE = "Calls that visit every socket: CPU ms of a node";

/** A call with a small result is repeated this often, or for this long. */
const [REPEATS, REPEAT_MS] = [15, 1000];
/** Such a call is marked if it grows by more. Deeper trees and cache misses explain less. */
const MAX_RATIO = 3;
/** Below this cost, a heartbeat or a thread whose time is not yet accounted decides the ratio. */
const NOISE_MS = 0.3;
/** The repeats use up rooms. */
const MIN_SIZE = 2000;

const defaults = { sizes: "100000,1000000", setups: "plain,recovery+presence", binary: FLOTILLA, only: "" };
const { values: options } = parseArgs({ options: Object.fromEntries(Object.entries(defaults).map(([name, value]) => [name, { type: "string", default: value }])) });
const sizes = options.sizes.split(",").map(Number);
if (!sizes.every((size) => Number.isInteger(size) && size >= MIN_SIZE)) throw new Error(`--sizes must be numbers from ${MIN_SIZE}, such as ${defaults.sizes}`);

/** The mean over the nodes. @param {Site} site @param {typeof totalCpuMs} clock @param {() => Promise<unknown>} work */
async function cpuMsOf({ nodes }, clock, work) {
  const read = () => nodes.reduce((sum, node) => sum + clock(node), 0) / nodes.length;
  const before = read();
  await work();
  return read() - before;
}

/** @param {Site} site @param {() => Promise<unknown>} run */
async function medianCpuMs(site, run) {
  // The first call fills caches.
  await run();
  const [costs, end] = [[], Date.now() + REPEAT_MS];
  while (costs.length < REPEATS && Date.now() < end) costs.push(await cpuMsOf(site, threadsCpuMs, run));
  return costs.sort((a, b) => a - b)[costs.length >> 1];
}

/** @param {import("./calls.mjs").Calls} calls @param {(run: () => Promise<unknown>) => Promise<number>} measure */
async function measureEach(calls, measure) {
  const rows = {};
  for (const [name, run] of Object.entries(calls).filter(([name, run]) => run && name.includes(options.only))) {
    rows[name] = await within(name, measure(run), undefined, PATIENCE).catch((error) => {
      console.error(`"${name}" has failed: ${error.message}`);
      process.exitCode = 1;
      return NaN;
    });
  }
  return rows;
}

/** @param {Site} site @returns {Promise<Tables>} */
async function measureSite(site) {
  await site.start();
  const term = async () => Math.max(...(await site.metrics("raft_term")));
  const firstTerm = await term();
  const narrow = await measureEach(narrowCalls(site), (run) => medianCpuMs(site, run));
  const { longestMs } = site.bystander;
  site.nodes.forEach(forgetPeak);
  const wide = await measureEach(wideCalls(site), (run) => cpuMsOf(site, totalCpuMs, () => run().then(() => site.settle())));
  const harm = { elections: (await term()) - firstTerm, "failed emits to a bystander": site.bystander.failed };
  if (Object.values(harm).some(Boolean)) process.exitCode = 1;
  const meanwhile = {
    ...harm,
    "longest emit during calls with a small result, ms": longestMs,
    "longest emit during all calls, ms": site.bystander.longestMs,
    "peak memory of a node, MB": Math.max(...site.nodes.map((node) => megabytes(node, "VmHWM"))),
  };
  return { "The state": site.figures, [NARROW]: narrow, [WIDE]: wide, "During the calls": meanwhile };
}

/** @param {Tables[]} runs one for each size */
function print(runs) {
  const line = (label, cells) => console.log(label.padEnd(52) + cells.map((cell) => cell.padStart(11)).join(""));
  const rounded = (value) => (Number.isNaN(value) ? "failed" : value.toLocaleString("en", { maximumSignificantDigits: 3 }));
  for (const [title, rows] of Object.entries(runs[0])) {
    line(title, [...sizes.map((size) => size.toLocaleString("en")), "ratio"]);
    for (const name of Object.keys(rows)) {
      const values = runs.map((run) => run[title][name]);
      const ratio = values.at(-1) / values[0];
      line(`  ${name}`, [...values.map(rounded), Number.isFinite(ratio) ? ratio.toFixed(1) : "-", ...(title === NARROW && ratio > MAX_RATIO && values.at(-1) > NOISE_MS ? ["grows"] : [])]);
    }
  }
}

let site;
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => site.cluster.stop().then(() => process.exit(1)));
for (const setup of options.setups.split(",")) {
  const runs = [];
  for (const size of sizes) {
    console.error(`${Math.round(performance.now() / 1000)} s: measuring ${setup} with ${size} sockets`);
    site = new Site(options.binary, size, setup.split("+"));
    runs.push(await measureSite(site).finally(() => site.stop()));
  }
  console.log(`\nSet-up: ${setup}`);
  print(runs);
}
