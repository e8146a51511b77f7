// Looks for a program that fails, and shrinks it.

import * as fc from "fast-check";
import { programsWithChecks } from "./draw/checks.mjs";
import { programs } from "./draw/programs.mjs";
import { Trial } from "./trial.mjs";

/** A failure that is a timeout makes each attempt slow. */
const SHRINK_MS = 120_000;

const keyOf = ({ first, steps, ...rest }, length) => JSON.stringify([rest, [...first, ...steps].slice(0, length)]);

/**
 * @param {import("./setups.mjs").Setup} setup
 * @param {string} [release] takes the place of the official system
 * @param {(actions: Record<string, number>) => boolean} [isEnough] until it holds, up to ten times as many programs run
 * @returns {Promise<{ programs: number, steps: number, actions: object, verdicts: object, failure?: string }>} the counts are those before the shrinking
 */
export async function search(setup, seed, count, release, isEnough = () => true) {
  const trial = new Trial(setup, release);
  const result = { programs: 0, steps: 0 };
  const passed = new Set();
  let smallest;
  let deadline = Infinity;

  async function passes(program) {
    if (!smallest && result.programs >= count && isEnough(trial.actionCounts)) return true;
    // A program ends at its first difference, so the steps behind that do not matter.
    if (smallest && keyOf(program, smallest.steps) === smallest.key) return false;
    if (Date.now() > deadline || passed.has(keyOf(program, smallest?.steps))) return true;
    const failure = await trial.run(program, smallest?.steps);
    if (!smallest) Object.assign(result, { programs: result.programs + 1, steps: trial.steps });
    if (!failure && smallest) passed.add(keyOf(program, smallest.steps));
    if (!failure) return true;
    if (!smallest) deadline = Date.now() + SHRINK_MS;
    smallest = { ...failure, key: keyOf(program, failure.steps) };
    return false;
  }

  try {
    await trial.start();
    const property = fc.property((release ? programsWithChecks : programs)(setup), passes);
    const numRuns = isEnough({}) ? count : 10 * count;
    await fc.assert(property, { seed, numRuns, plugins: [fc.unbiased()] }).catch((error) => {
      // The result reports a program that has failed.
      if (!smallest) throw error;
    });
  } finally {
    await trial.stop();
  }
  return { ...result, actions: trial.actionCounts, verdicts: trial.verdictCounts, failure: smallest?.report };
}
