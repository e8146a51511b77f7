// The kinds of systems that are compared with the official one, and which of them a seed gets.

import assert from "node:assert/strict";

/** @typedef {Record<keyof typeof CHOICES, string>} Setup */

export const PLACES = [0, 1, 2];

/** Each 32 seeds in a row have all combinations. */
const CHOICES = {
  language: ["node", "python"],
  system: ["moved", "half-moved"],
  compatibility: ["none", "0.1.5"],
  /** A client goes to the worker of its node, or names a worker at any node. A pinned client has no handover. */
  routing: ["nearest", "pinned"],
  /** How Python runs its handlers. */
  handlers: ["asyncio", "threads"],
};

/** In a half-moved system, the place 0 has an old server. */
export const isWorker = ({ system }, place) => system === "moved" || (system === "half-moved" && place !== 0);

/** @param {Setup} setup */
export const hasHandovers = ({ system, routing }) => system === "moved" && routing === "nearest";

/**
 * @param {number} seed
 * @param {string[]} wanted choices that override those of the seed, such as "language=python"
 * @returns {Setup}
 */
export function setupOf(seed, wanted) {
  const setup = {};
  let rest = seed;
  for (const [name, values] of Object.entries(CHOICES)) {
    setup[name] = values[rest % values.length];
    rest = Math.floor(rest / values.length);
  }
  for (const [name, value] of wanted.map((choice) => choice.split("="))) {
    assert.ok(CHOICES[name]?.includes(value), `SETUP has ${name}=${value}. The choices: ${JSON.stringify(CHOICES)}`);
    setup[name] = value;
  }
  if (setup.language !== "python") delete setup.handlers;
  return setup;
}

/** @param {Setup} setup */
export const choicesOf = (setup) =>
  Object.entries(setup)
    .map((choice) => choice.join("="))
    .join(" ");
