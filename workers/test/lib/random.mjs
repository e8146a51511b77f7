// Random choices that a seed repeats. Importing this module prints the seed.

import { randomInt } from "node:crypto";

export const SEED = Number(process.env.SEED || randomInt(1e6));
if (!Number.isInteger(SEED)) throw new Error(`SEED must be an integer, not "${process.env.SEED}"`);
console.log(`SEED=${SEED} repeats the random choices of ${process.argv[1]}`);

/**
 * A sequence of numbers from 0 to below 1 (mulberry32). Loops that run side by side each need their own.
 * @param {number} seed
 */
export function generator(seed) {
  return () => {
    seed = (seed + 0x6d2b79f5) | 0;
    let t = Math.imul(seed ^ (seed >>> 15), 1 | seed);
    t = (t + Math.imul(t ^ (t >>> 7), 61 | t)) ^ t;
    return ((t ^ (t >>> 14)) >>> 0) / 4294967296;
  };
}

export const random = generator(SEED);

/** @type {<T>(list: T[]) => T} */
export const pick = (list) => list[Math.floor(random() * list.length)];
