// Runs rounds side by side. Each has a process of its own, because one process for all clients is too slow on a busy machine.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomInt } from "node:crypto";
import { test } from "node:test";
import { NEWEST_RELEASE, hasSources, releasedProgram } from "../../../workers/test/lib/releases.mjs";
import { SHORT, choicesOf, drawSetup, longRun } from "./seeds.mjs";
import { here } from "./site.mjs";

const { SEED, SETUP, MINUTES, FAULTS, ROUNDS, RELEASED } = process.env;

/** Short names for `SETUP`. */
const ALIASES = { push: "handlers=webhook", node: "handlers=node", python: "handlers=python", standby: "placement=single" };

const words = (text) => text?.match(/[^\s,]+/g) ?? [];

function number(name, text) {
  assert.match(`${text}`, /^\d+$/, `${name} must be a whole number`);
  return Number(text);
}

/** The seeds from `start` on that have the choices of `SETUP`. */
function* matching(start) {
  const wanted = words(SETUP).map((word) => ALIASES[word] ?? word);
  for (let seed = start, last = start; seed < last + 50_000; seed += 1) {
    const choices = choicesOf(drawSetup(seed));
    if (wanted.every((choice) => choices.includes(choice))) yield (last = seed);
  }
  assert.fail(`no seed has SETUP="${SETUP}". Name choices of setups.mjs, such as "handlers=node recovery=true"`);
}

function* chosenSeeds() {
  const seeds = words(SEED).map((seed) => number("SEED", seed));
  if (!MINUTES && !SETUP) return yield* SEED ? seeds : SHORT.seeds;
  const end = Date.now() + number("MINUTES", MINUTES || 0) * 60_000;
  for (const seed of (SETUP ? matching : longRun)(seeds[0] ?? randomInt(1e8))) {
    yield seed;
    if (Date.now() >= end) return;
  }
}

/** @param {import("node:test").TestContext} t @param {number} seed @param {number} steps */
async function runRound(t, seed, steps) {
  const { releasedNodes, releasedWorkers } = drawSetup(seed);
  if ((releasedNodes || RELEASED === "1") && !releasedProgram(t, NEWEST_RELEASE)) return;
  if ((releasedWorkers || RELEASED === "1") && !hasSources(t, NEWEST_RELEASE)) return;
  const [error, stdout, stderr] = await new Promise((resolve) => {
    execFile(process.execPath, [here("round.mjs"), seed, steps], { signal: t.signal }, (...result) => resolve(result));
  });
  if (error) throw new Error(stdout || stderr || error.message);
  t.diagnostic(stdout.trim());
}

test("connected clients are served, and the guarantees hold", { concurrency: true }, async (t) => {
  const [seeds, steps] = [chosenSeeds(), number("FAULTS", FAULTS || (SEED || SETUP || MINUTES ? 10 : SHORT.steps))];
  let [count, milliseconds] = [0, 0];
  async function runInTurn() {
    for (const seed of seeds) {
      const began = Date.now();
      const choices = choicesOf(drawSetup(seed)).filter((choice) => !choice.endsWith("=false"));
      await t.test(`seed ${seed}: ${choices.join(" ").replaceAll("=true", "")}`, (t) => runRound(t, seed, steps));
      [count, milliseconds] = [count + 1, milliseconds + Date.now() - began];
    }
  }
  await Promise.all(Array.from({ length: Math.max(1, number("ROUNDS", ROUNDS || SHORT.seeds.length)) }, runInTurn));
  t.diagnostic(`${count} rounds, ${(milliseconds / 60_000).toFixed(1)} minutes in all`);
});
