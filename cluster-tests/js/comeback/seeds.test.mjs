// What the seeds cover. This needs no cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ACTIONS } from "./actions.mjs";
import { FAULTS } from "./faults.mjs";
import { SHORT, choicesOf, drawAction, drawFaults, drawSetup, longRun, pairsOf } from "./seeds.mjs";
import { CHOICES, valuesOf } from "./setups.mjs";
import { holdHandshakes } from "./user-faults.mjs";

const range = (length) => [...Array(length).keys()];
const NAMES = Object.keys(CHOICES);
const ALL_CHOICES = NAMES.flatMap((name) => CHOICES[name].values.map((value) => [name, value]));

/** Whether `setup`, which has the first choices, can be continued so that it has the `wanted` ones. */
function isPossible(wanted, setup = {}) {
  if (Object.keys(wanted).every((name) => name in setup)) return true;
  const name = NAMES[Object.keys(setup).length];
  const values = valuesOf(name, setup);
  return (values.length > 0 ? values : [undefined]).some((value) => (wanted[name] ?? value) === value && isPossible(wanted, { ...setup, [name]: value }));
}

test("the first 60 seeds of a long run have each pair of choices that can go together", () => {
  const pairs = ALL_CHOICES.flatMap((one, at) => ALL_CHOICES.slice(at + 1).map((other) => Object.fromEntries([one, other])));
  const seeds = longRun(1);
  const drawn = range(60).flatMap(() => pairsOf(drawSetup(seeds.next().value)));
  assert.deepEqual(new Set(drawn), new Set(pairs.filter((pair) => isPossible(pair)).flatMap(pairsOf)));
});

function assertDrawn(all, draw) {
  const drawnBy = (seed) => range(SHORT.steps).flatMap((step) => draw(seed, drawSetup(seed), step));
  const drawn = SHORT.seeds.flatMap(drawnBy);
  const advice = (one) => `no seed of SHORT draws "${one}", but ${range(1000).find((seed) => drawnBy(seed).includes(one))} does`;
  assert.deepEqual(all.filter((one) => !drawn.includes(one)).map(advice), []);
}

test("the rounds of CI have each kind of fault", () => {
  assertDrawn(Object.keys(FAULTS), (...args) => drawFaults(...args).map(({ kind }) => kind));
});

test("the rounds of CI have a rebalance that can move clients with recovery", () => {
  const canMove = (setup) => setup.recovery;
  assertDrawn(["rebalance"], (seed, setup, step) => drawFaults(seed, setup, step).map(({ values }) => values.thenRebalance && canMove(setup) && "rebalance"));
});

test("the rounds of CI stop a worker between a handshake and its CONNECT", () => {
  const isChecked = (setup) => setup.checkedRequests && !setup.releasedWorkers;
  assertDrawn(["stop"], (seed, setup, step) => drawFaults(seed, setup, step).map(({ kind }) => FAULTS[kind].prepare === holdHandshakes && isChecked(setup) && "stop"));
});

test("the rounds of CI have each action within the first turns of a step", () => {
  assertDrawn(Object.keys(ACTIONS), (...args) => range(10).map((turn) => drawAction(...args, turn).kind));
});

test("the rounds of CI have each value of each choice, and the production guide", () => {
  assertDrawn([...ALL_CHOICES.map((choice) => choice.join("=")), "production=true"], (_, setup) => choicesOf(setup));
});

test("current workers run in both languages", () => {
  const hasCurrentWorker = ({ workers, releasedWorkers }) => workers > (releasedWorkers ? 1 : 0);
  assertDrawn(["node", "python"], (_, setup) => (hasCurrentWorker(setup) ? [setup.handlers] : []));
});
