// Drawn programs have the same results on workers as on official servers with Redis. See README.md.

import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { test } from "node:test";
import { search } from "./search.mjs";
import { CHOICES, choicesOf, hasHandovers, setupOf } from "./setups.mjs";

const { SEED, SETUP, MINUTES, PROGRAMS_PER_SEED } = process.env;

/** The run of CI. Each language has both systems. */
const SHORT = { seeds: [11, 69, 401, 686, 2656], programs: 6 };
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

test("drawn programs have the results that they have on official servers", async (t) => {
  const usual = SEED || MINUTES ? PROGRAMS_OF_LONG_RUN : SHORT.programs;
  const count = PROGRAMS_PER_SEED ? number("PROGRAMS_PER_SEED", PROGRAMS_PER_SEED) : usual;
  for (const seed of chosenSeeds()) {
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
});
