// After passing faults, each client is connected and has each packet once, and no worker has crashed.

import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { describe, test } from "node:test";
import { KINDS } from "./faults.mjs";
import { Round, SETUPS, plan } from "./round.mjs";

const { SETUP, SEED, MINUTES, FAULTS } = process.env;

/** The rounds of CI. */
const SHORT = [
  { name: "push", seed: 241, count: 7 },
  { name: "node", seed: 1630, count: 5 },
  { name: "python", seed: 5229, count: 4 },
  { name: "standby", seed: 3358, count: 4 },
];

function chosenRounds() {
  assert.ok(!SETUP || SETUP in SETUPS, `SETUP is one of ${Object.keys(SETUPS).join(", ")}`);
  const seed = SEED || randomInt(1e6);
  const [count, minutes] = [Number(FAULTS || (MINUTES ? 1 : 11)), Number(MINUTES || 0)];
  assert.ok(count >= 0 && minutes >= 0, "FAULTS and MINUTES are numbers");
  const rounds = SEED || MINUTES || FAULTS ? Object.keys(SETUPS).map((name) => ({ name, seed, count, minutes })) : SHORT;
  return rounds.filter(({ name }) => !SETUP || name === SETUP);
}

test("the short rounds draw each kind of fault", () => {
  const drawn = SHORT.flatMap(({ name, seed, count }) => {
    const { faults } = plan(name, seed);
    return Array.from({ length: count }, () => faults.next().value.kind);
  });
  assert.deepEqual(new Set(drawn), new Set(Object.keys(KINDS)));
});

// The rounds mostly wait, so they run side by side.
describe("users come back and miss nothing", { concurrency: true }, () => {
  for (const { name, seed, ...length } of chosenRounds()) {
    console.log(`${name} has the seed ${seed}`);
    test(`${name}, seed ${seed}`, (t) => new Round(name, seed).run(t, length));
  }
});
