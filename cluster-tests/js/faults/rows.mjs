// The rows of the fault table. A row's name is `SETUP/FAULT`.
//
// Letters name the nodes by their roles at the start: L leads, A to D are followers, and X and Y are learners.
// The direction `LA` is the connections that L opens to A.

import { createHash } from "node:crypto";

/**
 * @typedef {object} Setup
 * @property {string} roles one letter for each node
 * @property {string} workers the node of each worker. Without workers, the webhook handles the clients' events
 * @property {boolean} [hasPlacement]
 * @property {boolean} [hasStreams] the workers stream direct packets, and only the clients of healthy nodes are judged
 * @property {boolean} [isUnscaled] keeps the timeouts of the manual
 *
 * @typedef {object} Fault
 * @property {string} name
 * @property {keyof typeof import("./injections.mjs").INJECTIONS} kind
 * @property {string[]} parts the nodes or the directions that fail
 * @property {import("../../../workers/test/lib/routes.mjs").Rule} [rule]
 * @property {number} [seconds] of each sync
 *
 * @typedef {object} Row
 * @property {string} name
 * @property {Setup & {handover: string, haproxy: string, languages: string[]}} setup
 * @property {Fault} fault
 * @property {string[]} culprits the nodes of which each one's death would cure the fault
 * @property {boolean} hitsAll whether all nodes have the same fault
 */

const RULES = ["dropped", "refused"];
const DIRECTIONS = ["LA", "AL", "LB", "BL", "AB", "BA"];

/** Each set of directions between three nodes, but only one of two sets that differ by a swap of the followers. */
function setsOfDirections() {
  const swap = (direction) => direction.replace(/[AB]/g, (role) => (role === "A" ? "B" : "A"));
  const maskOf = (set) => set.reduce((mask, direction) => mask + 2 ** DIRECTIONS.indexOf(direction), 0);
  const sets = Array.from({ length: 2 ** DIRECTIONS.length }, (_, mask) =>
    DIRECTIONS.filter((_, at) => mask & (2 ** at)),
  );
  return sets.filter((set) => set.length > 0 && maskOf(set) <= maskOf(set.map(swap)));
}

const links = (rule, parts) => ({ name: [rule, ...parts].join("-"), kind: "links", parts, rule });

/** Both directions between `role` and each of `others`. */
const between = (role, others) => [...others].flatMap((other) => [role + other, other + role]);

const at = (roles, name, kind, values) => ({ name: `${name}-${roles}`, kind, parts: [...roles], ...values });
const kill = (roles) => at(roles, "kill", "kill");
const pause = (roles) => at(roles, "pause", "pause");
const hungDisk = (roles) => at(roles, "hung-disk", "syncs", { seconds: Infinity });
const verySlowDisk = (roles) => at(roles, "very-slow-disk", "syncs", { seconds: 4 });

const nodeFaults = (role) => [
  kill(role),
  pause(role),
  hungDisk(role),
  at(role, "slow-disk", "syncs", { seconds: 0.3 }),
  verySlowDisk(role),
  at(role, "full-disk", "fullDisk"),
];

const workerFaults = (role) => RULES.map((rule) => at(role, `worker-${rule}`, "workerLink", { rule }));

const culpritsOf = (roles, { parts }) => [...roles].filter((role) => parts.every((part) => part.includes(role)));

const hashOf = (label) => createHash("sha256").update(label).digest().readUInt32BE();

/** Spreads a choice over the rows. It depends only on the row's name, so a new row changes no other row. */
const pick = (label, choices) => choices[hashOf(label) % choices.length];

/** @param {string} group @param {Setup} setup @param {Fault[]} faults @returns {Row[]} */
function rowsOf(group, setup, faults) {
  return faults.map((fault) => {
    const name = `${group}/${fault.name}`;
    const python = pick(`${name} language`, setup.workers.length > 1 ? [0, 1, 2] : [0, undefined]);
    const choices = {
      handover: pick(`${name} handover`, ["reconnect", "seamless"]),
      haproxy: pick(`${name} haproxy`, ["production", "tcp", "http"]),
      languages: [...setup.workers].map((_, at) => (at === python ? "python" : "node")),
    };
    const hitsAll = fault.parts.join("") === setup.roles;
    return { name, setup: { ...choices, ...setup }, fault, culprits: culpritsOf(setup.roles, fault), hitsAll };
  });
}

const SETS = setsOfDirections();
const ALL_LINKS = RULES.flatMap((rule) => SETS.map((set) => links(rule, set)));
const LEADER_ISOLATED = between("L", "AB");
const FOLLOWER_ISOLATED = between("A", "LB");
const AT_ALL_NODES = [pause("LAB"), hungDisk("LAB"), verySlowDisk("LAB")];

/** The only worker is at a node that must lose it. Each set has one of the two rules here. */
function onlyWorkerRows(role) {
  const cuts = SETS.map((set) => links(pick(`${role} ${set}`, RULES), set));
  const curable = cuts.filter((fault) => culpritsOf("LAB", fault).includes(role));
  const others = {
    L: [...nodeFaults("L"), ...workerFaults("L")],
    A: [...nodeFaults("A"), ...workerFaults("A"), ...AT_ALL_NODES],
    B: [],
  };
  return rowsOf(`only-${role}`, { roles: "LAB", workers: role }, [...curable, ...others[role]]);
}

/** The faults that have stopped a whole application in a release. */
function knownRows() {
  const worker = (workers, language) => ({ roles: "LAB", workers, languages: [language], isUnscaled: true });
  return [
    ...rowsOf("known", worker("A", "python"), [links("dropped", FOLLOWER_ISOLATED)]),
    ...rowsOf("known", worker("L", "node"), [hungDisk("L"), links("dropped", ["AL", "BL"])]),
    ...rowsOf("known", worker("A", "node"), [links("dropped", between("A", "B"))]),
  ];
}

/** @type {Row[]} */
export const ROWS = [
  ...knownRows(),
  ...rowsOf("placed", { roles: "LAB", workers: "LAB", hasPlacement: true }, [
    ...ALL_LINKS,
    ...["L", "A"].flatMap((role) => [...nodeFaults(role), ...workerFaults(role)]),
  ]),
  ...["L", "A", "B"].flatMap(onlyWorkerRows),
  ...rowsOf("direct", { roles: "LAB", workers: "LA", languages: ["node", "python"], hasStreams: true }, [
    links("narrow", ["LB", "AB"]),
    at("B", "stutter", "stutter"),
  ]),
  ...rowsOf("webhook", { roles: "LAB", workers: "" }, [
    kill("L"),
    pause("L"),
    hungDisk("L"),
    hungDisk("A"),
    links("dropped", LEADER_ISOLATED),
    links("refused", ["AL", "BL"]),
    links("dropped", between("A", "B")),
    ...AT_ALL_NODES,
  ]),
  ...rowsOf("learners", { roles: "LABXY", workers: "LAX" }, [
    kill("L"),
    hungDisk("X"),
    links("dropped", between("L", "BXY")),
    links("refused", ["AL", "BL", "XL", "YL"]),
    links("dropped", between("X", "LABY")),
    links("refused", ["LX"]),
    links("dropped", between("A", "X")),
    links("refused", between("X", "Y")),
  ]),
  ...rowsOf("five", { roles: "LABCD", workers: "LAC" }, [
    links("dropped", between("L", "CD")),
    links("refused", between("A", "BC")),
    links("dropped", [...between("A", "B"), ...between("C", "D")]),
  ]),
];

const ROTATING_ROWS = 17;

/**
 * The next few rows, for the check of a release.
 * @param {number} turn counts the releases, so that a fix of a failed row does not select other rows
 */
export function rowsOfRelease(turn) {
  // The order of the hashes mixes the set-ups and the faults.
  const rows = ROWS.toSorted((a, b) => hashOf(a.name) - hashOf(b.name));
  const first = turn * ROTATING_ROWS;
  return Array.from({ length: ROTATING_ROWS }, (_, at) => rows[(first + at) % rows.length]);
}
