// Chooses the rounds. Each set-up has a test file of its own, because one process for all clients is too slow on a busy machine.

import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { test } from "node:test";
import { Round, SETUPS } from "./round.mjs";

const { SETUP, SEED, MINUTES, FAULTS } = process.env;

/** The rounds of CI. */
export const SHORT = {
  push: { seed: 241, count: 7 },
  node: { seed: 1630, count: 5 },
  python: { seed: 5229, count: 4 },
  standby: { seed: 3358, count: 4 },
};

function chosenRound() {
  const [count, minutes] = [Number(FAULTS || (MINUTES ? 1 : 11)), Number(MINUTES || 0)];
  assert.ok(count >= 0 && minutes >= 0, "FAULTS and MINUTES are numbers");
  return { seed: SEED || randomInt(1e6), count, minutes };
}

export function testRound(name) {
  assert.ok(!SETUP || SETUP in SETUPS, `SETUP is one of ${Object.keys(SETUPS).join(", ")}`);
  if (SETUP && SETUP !== name) return;
  const { seed, ...length } = SEED || MINUTES || FAULTS ? chosenRound() : SHORT[name];
  test(`${name}, seed ${seed}: clients come back and miss nothing, and no process crashes`, (t) => new Round(name, seed).run(t, length));
}
