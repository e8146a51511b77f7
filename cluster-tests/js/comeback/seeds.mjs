// What a seed draws from the tables, and which seeds run.

import { createHash } from "node:crypto";
import { ACTIONS } from "./actions.mjs";
import { FAULTS } from "./faults.mjs";
import { CHOICES, PRODUCTION, valuesOf } from "./setups.mjs";

/** @import { Setup } from "./setups.mjs" */
/** @typedef {{kind: string, values: Record<string, any>}} Drawn An entry of `FAULTS` or `ACTIONS`, with one of each of its values. */

/** These keep their draws: they leave out the choices and faults with `isRecent`. */
const OLDEST_SEEDS = [900384, 87, 162, 748, 2879, 3256, 11656, 11729, 12356, 14386, 263434, 2379];

/** The rounds of CI. The first one has the set-up `PRODUCTION`. */
export const SHORT = { seeds: [...OLDEST_SEEDS, 2510573], steps: 3 };

/** Sorts by a hash of each item. So a new entry in a table changes only the draws that it wins. */
function shuffled(label, items, weightOf = () => 1) {
  const rank = (item) => -Math.log(createHash("sha256").update(`${label} ${item}`).digest().readUInt32BE() / 2 ** 32) / weightOf(item);
  return items.map((item) => ({ item, rank: rank(item) })).sort((a, b) => a.rank - b.rank).map(({ item }) => item);
}

const pick = (...args) => shuffled(...args)[0];

const canDraw = (seed, { isRecent }) => !isRecent || !OLDEST_SEEDS.includes(seed);

const kindsOf = (table, setup) => Object.keys(table).filter((kind) => !table[kind].fits || table[kind].fits(setup));

/** @returns {Drawn} */
function withValues(label, table, kind) {
  const values = Object.entries(table[kind].values ?? {}).map(([name, choices]) => [name, pick(`${label} ${name}`, choices)]);
  return { kind, values: Object.fromEntries(values) };
}

/** @param {number} seed @returns {Setup} */
export function drawSetup(seed) {
  if (seed === SHORT.seeds[0]) return { ...PRODUCTION };
  const setup = {};
  for (const [name, choice] of Object.entries(CHOICES)) setup[name] = canDraw(seed, choice) ? pick(`${seed} ${name}`, valuesOf(name, setup)) : choice.values[0];
  return setup;
}

/**
 * One fault, or two. Each kind is the first one of a step before any kind is so again.
 * @param {number} seed @param {Setup} setup @param {number} step from 0
 * @returns {(Drawn & {after: number})[]} `after` is the delay of the fault, in seconds
 */
export function drawFaults(seed, setup, step) {
  const [label, kinds] = [`${seed} ${step}`, kindsOf(FAULTS, setup).filter((kind) => canDraw(seed, FAULTS[kind]))];
  const first = shuffled(`${seed} cycle ${Math.floor(step / kinds.length)}`, kinds)[step % kinds.length];
  const second = pick(`${label} second`, kinds, (kind) => FAULTS[kind].weight ?? 1);
  const after = pick(`${label} after`, ["never", 0, 0.3, 2]);
  const faults = [{ ...withValues(`${label} first`, FAULTS, first), after: 0 }];
  return after === "never" || FAULTS[first].isAlone ? faults : [...faults, { ...withValues(`${label} second`, FAULTS, second), after }];
}

/** @param {number} seed @param {Setup} setup @param {number} step @param {number} turn */
export function drawAction(seed, setup, step, turn) {
  const label = `${seed} ${step} action ${turn}`;
  return withValues(label, ACTIONS, pick(label, kindsOf(ACTIONS, setup), (kind) => ACTIONS[kind].weight ?? 1));
}

/** Each choice as `name=value`. @param {Setup} setup */
export const choicesOf = (setup) => Object.entries(setup).flatMap(([name, value]) => (value === undefined ? [] : `${name}=${value}`));

/** @param {Setup} setup */
export const pairsOf = (setup) => choicesOf(setup).flatMap((one, at, all) => all.slice(at + 1).map((other) => `${one} ${other}`));

/** Yields the seeds of a long run: of each 200 from `start` on, the one with the most new pairs of choices. @param {number} start */
export function* longRun(start) {
  const covered = new Set();
  for (let from = start; ; from += 200) {
    const seeds = Array.from({ length: 200 }, (_, at) => from + at);
    const gains = seeds.map((seed) => ({ seed, pairs: pairsOf(drawSetup(seed)).filter((pair) => !covered.has(pair)) }));
    const [{ seed, pairs }] = gains.sort((a, b) => b.pairs.length - a.pairs.length);
    for (const pair of pairs) covered.add(pair);
    yield seed;
  }
}
