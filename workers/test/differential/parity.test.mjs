// Drawn programs have the same results on workers as on official servers with Redis, and as on the last release. See README.md.

import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { test } from "node:test";
import { NEWEST_RELEASE, hasSources, releasedProgram } from "../lib/releases.mjs";
import { search } from "./search.mjs";
import { CHOICES, choicesOf, hasHandovers, setupOf } from "./setups.mjs";

const { SEED, SETUP, MINUTES, PROGRAMS_PER_SEED, AGAINST } = process.env;

/** The run of CI. Each language has both systems. */
const SHORT = { seeds: [11, 69, 401, 686, 2656], programs: 6 };
/** What CI compares with the last release. Each language has both kinds of recovery. */
const SHORT_WITH_RELEASE = [
  [11, "language=node system=moved recovery=checked"],
  [69, "language=node system=moved recovery=unchecked"],
  [401, "language=python system=moved recovery=unchecked"],
  [686, "language=python system=moved recovery=checked"],
];
const SHORT_PROGRAMS_WITH_RELEASE = 2;
const hasEnoughChecks = (actions) => actions["recover with a check"] >= 5;
const PROGRAMS_OF_LONG_RUN = 60;

const words = (text) => text?.match(/[^\s,]+/g) ?? [];

function number(name, text) {
  assert.match(text, /^\d+$/, `${name} must be a whole number`);
  return Number(text);
}

function* chosenSeeds() {
  const seeds = words(SEED).map((seed) => number("SEED", seed));
  if (!MINUTES) return yield* SEED ? seeds : SHORT.seeds;
  const end = Date.now() + number("MINUTES", MINUTES) * 60_000;
  for (let seed = seeds[0] ?? randomInt(1e8); Date.now() < end; seed += 1) yield seed;
}

test("the fixed seeds have each value of each choice", () => {
  const setups = SHORT.seeds.map((seed) => setupOf(seed, []));
  for (const [name, values] of Object.entries(CHOICES))
    assert.deepEqual(new Set(setups.flatMap((setup) => setup[name] ?? [])), new Set(values));
});

/** Runs the programs of a seed on the last release and on ours. */
async function compareWithRelease(t, seed, wanted, count, isEnough) {
  const setup = setupOf(seed, wanted);
  await t.test(`seed ${seed} on ${NEWEST_RELEASE}: ${choicesOf(setup)}`, async (t) => {
    if (!releasedProgram(t, NEWEST_RELEASE) || !hasSources(t, NEWEST_RELEASE)) return;
    const { programs, steps, actions, failure } = await search(setup, seed, count, NEWEST_RELEASE, isEnough);
    t.diagnostic(`${programs} programs, ${steps} steps, actions: ${JSON.stringify(actions)}`);
    const options = `SEED=${seed} SETUP="${choicesOf(setup)}" AGAINST=${NEWEST_RELEASE}`;
    if (failure) assert.fail(`${failure}\nRepeat it: make parity-test ${options}`);
    if (isEnough) assert.ok(isEnough(actions), "this seed has too few checks, so choose another");
  });
}

test("drawn programs have the results that they have on official servers, and on the last release", async (t) => {
  const references = ["official", NEWEST_RELEASE];
  assert.ok(!AGAINST || references.includes(AGAINST), `AGAINST must be one of ${references.join(", ")}`);
  const usual = SEED || MINUTES ? PROGRAMS_OF_LONG_RUN : SHORT.programs;
  const count = PROGRAMS_PER_SEED ? number("PROGRAMS_PER_SEED", PROGRAMS_PER_SEED) : usual;
  for (const seed of chosenSeeds()) {
    if ((SEED || MINUTES) && AGAINST !== "official") await compareWithRelease(t, seed, words(SETUP), count);
    if (AGAINST && AGAINST !== "official") continue;
    const setup = setupOf(seed, words(SETUP));
    await t.test(`seed ${seed}: ${choicesOf(setup)}`, async (t) => {
      const { programs, steps, actions, verdicts, failure } = await search(setup, seed, count);
      t.diagnostic(`${programs} programs, ${steps} steps, verdicts of watch: ${JSON.stringify(verdicts)}`);
      t.diagnostic(`actions: ${JSON.stringify(actions)}`);
      if (failure) assert.fail(`${failure}\nRepeat it: make parity-test SEED=${seed} SETUP="${choicesOf(setup)}"`);
      assert.ok(verdicts.recipients > 0, "watch has given no verdict");
      if (SEED || MINUTES || SETUP || PROGRAMS_PER_SEED) return;
      // A change in draw/ gives the fixed seeds other programs.
      const needs = { overlap: true, handover: hasHandovers(setup), recover: setup.recovery !== "off" };
      for (const [kind, isNeeded] of Object.entries(needs))
        assert.ok(actions[kind] || !isNeeded, `this seed has no action "${kind}", so choose another`);
    });
  }
  if (SEED || MINUTES || AGAINST === "official") return;
  for (const [seed, choices] of SHORT_WITH_RELEASE) {
    if (SETUP || PROGRAMS_PER_SEED) await compareWithRelease(t, seed, [...words(choices), ...words(SETUP)], count);
    else await compareWithRelease(t, seed, words(choices), SHORT_PROGRAMS_WITH_RELEASE, hasEnoughChecks);
  }
});
