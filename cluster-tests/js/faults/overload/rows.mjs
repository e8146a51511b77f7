// The overload rows. A row's name is `overload/` and its choices.

import { createHash } from "node:crypto";

/** @typedef {Record<keyof typeof CHOICES, string>} Choices A choice that does not apply is missing. */

/** @param {Choices} choices */
export const hasWorkers = ({ handlers }) => handlers !== "webhook" && handlers !== "rust";

/** Each function gives the values that go with the choices above it. */
const CHOICES = {
  handlers: () => ["node", "asyncio", "threads", "gevent", "webhook", "rust"],
  work: () => ["computes", "waits"],
  load: ({ handlers }) => ["burst", "double", "flood", ...(handlers === "webhook" ? [] : ["logins"])],
  middle: (choices) => ["nothing", "restart", ...(hasWorkers(choices) ? ["deployment", "kill"] : [])],
  handover: (choices) => hasWorkers(choices) && ["reconnect", "seamless"],
  placement: (choices) => hasWorkers(choices) && ["spread", "placed"],
};

function rowOf(group, values) {
  const names = Object.keys(CHOICES);
  const choices = Object.fromEntries(values.map((value, at) => [names[at], value]));
  return { name: `${group}/${values.join("-")}`, choices };
}

function combine(values = []) {
  const row = rowOf("overload", values);
  const next = Object.values(CHOICES)[values.length]?.(row.choices);
  return next ? next.flatMap((value) => combine([...values, value])) : [row];
}

/** The table has only some of these. The others run if `ROWS` has their whole names. */
export const COMBINATIONS = combine();

export const pairsOf = ({ choices }) =>
  Object.values(choices).flatMap((one, at, all) => all.slice(at + 1).map((other) => `${one} ${other}`));

/** Adds the row with the most new pairs of choices, until no pair is missing. */
function withAllPairs(rows) {
  const covered = new Set(rows.flatMap(pairsOf));
  const [best] = COMBINATIONS.map((row) => ({
    row,
    gain: pairsOf(row).filter((pair) => !covered.has(pair)).length,
    hash: createHash("sha256").update(row.name).digest().readUInt32BE(),
  })).sort((a, b) => b.gain - a.gain || a.hash - b.hash);
  return best.gain > 0 ? withAllPairs([...rows, best.row]) : rows;
}

export const OVERLOAD_ROWS = [
  ...withAllPairs([
    rowOf("known/overload", ["node", "computes", "burst", "nothing", "seamless", "spread"]),
    rowOf("known/overload", ["asyncio", "computes", "logins", "nothing", "reconnect", "placed"]),
  ]),
  rowOf("overload", ["node", "computes", "burst", "hang", "reconnect", "spread"]),
  rowOf("overload", ["asyncio", "computes", "burst", "hang", "seamless", "spread"]),
];
