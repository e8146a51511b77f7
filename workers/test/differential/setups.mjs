// The kinds of systems that are compared with the official one, and which of them a seed gets.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";

/** @typedef {Record<keyof typeof CHOICES, string>} Setup */

export const PLACES = [0, 1, 2];

/** A repeated value is drawn more often. */
export const CHOICES = {
  language: ["node", "python"],
  system: ["moved", "moved", "half-moved"],
  /** A client goes to the worker of its node, or names a worker at any node. A pinned client has no handover. */
  routing: ["nearest", "nearest", "pinned"],
  /** With "mixed", half of the connections use polling. */
  transport: ["websocket", "mixed"],
  /** Whether the namespace "/" has recovery, and whether middleware checks a returning client. */
  recovery: ["off", "off", "checked", "unchecked"],
  /** How Python runs its handlers. */
  handlers: ["asyncio", "threads", "flask-gevent"],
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
  // Each choice has its own hash, so a new choice does not change the others.
  for (const [name, values] of Object.entries(CHOICES))
    setup[name] = values[createHash("sha256").update(`${name} ${seed}`).digest().readUInt32BE() % values.length];
  for (const [name, value] of wanted.map((choice) => choice.split("="))) {
    assert.ok(CHOICES[name]?.includes(value), `SETUP has ${name}=${value}. The choices: ${JSON.stringify(CHOICES)}`);
    setup[name] = value;
  }
  if (setup.language !== "python") delete setup.handlers;
  if (setup.system !== "moved") setup.recovery = "off";
  return setup;
}

/** @param {Setup} setup */
export const choicesOf = (setup) =>
  Object.entries(setup)
    .map((choice) => choice.join("="))
    .join(" ");
