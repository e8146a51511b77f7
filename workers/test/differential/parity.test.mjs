// Drawn programs have the same results on workers as on official servers with Redis. See README.md.

import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { test } from "node:test";
import { search } from "./search.mjs";
import { choicesOf, setupOf } from "./setups.mjs";

const { SEED, SETUP, MINUTES } = process.env;

/** The run of CI. Each language has both systems, and both values of `compatibility`. */
const SHORT = { seeds: [4, 1, 2, 31], programs: 7 };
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

test("drawn programs have the results that they have on official servers", async (t) => {
  const count = SEED || MINUTES ? PROGRAMS_OF_LONG_RUN : SHORT.programs;
  for (const seed of chosenSeeds()) {
    const setup = setupOf(seed, words(SETUP));
    await t.test(`seed ${seed}: ${choicesOf(setup)}`, async (t) => {
      const { programs, steps, verdicts, failure } = await search(setup, seed, count);
      t.diagnostic(`${programs} programs, ${steps} steps, verdicts of watch: ${JSON.stringify(verdicts)}`);
      if (failure) assert.fail(`${failure}\nRepeat it: make parity-test SEED=${seed} SETUP="${choicesOf(setup)}"`);
      assert.ok(verdicts.recipients > 0, "watch has given no verdict");
    });
  }
});
