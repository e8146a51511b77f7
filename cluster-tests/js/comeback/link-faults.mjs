// The faults in which a worker's old link and its new one overlap.

import { setTimeout as delay } from "node:timers/promises";

/** @import { Round } from "./round.mjs" */

/** A worker may keep its link, because it has moved before the fault. So the fault ends after this time anyway. */
const LONGEST_WAIT_MS = 20_000;

/** The worker emits at its new link for this long before the old node returns. */
const OVERLAP_MS = 700;

/** After these seconds, a paused node is dead, also with the grace. */
const DEATH = 7;

/**
 * @param {{ output: string }} worker
 * @returns {(pattern: RegExp) => Promise<void>} waits for a line that the worker prints from now on
 */
function watchOutput(worker) {
  const start = worker.output.length;
  return async (pattern) => {
    const end = Date.now() + LONGEST_WAIT_MS;
    while (!pattern.test(worker.output.slice(start)) && Date.now() < end) await delay(50);
  };
}

/**
 * The worker's node keeps uncommitted emits, and returns before it is declared dead.
 * @param {Round} round
 * @param {{ from: string }} values
 */
export function returnLate({ site, setup, roles: { worker, workersNode } }, { from }) {
  const untilLine = watchOutput(worker);
  const untilOverlap = () => untilLine(/linked to the node/).then(() => delay(OVERLAP_MS));
  // Otherwise a worker stays at its node while the quorum is lost.
  const leavesWithoutQuorum = setup.isolation || setup.placement;
  if (from === "a hung disk" || !leavesWithoutQuorum)
    return workersNode.inject("a hung disk", () => workersNode.machine.delaySyncs(Infinity, untilOverlap));
  const others = site.without(workersNode);
  const loseQuorum = () => site.partition(others, others, 0, () => untilLine(/no link to the node/i));
  return site.partition([workersNode], others, 0, () => loseQuorum().then(untilOverlap));
}

/**
 * The worker reads the last events of its link together with the close frame.
 * @param {Round} round
 */
export const wakeWorkerLast = ({ roles: { worker, workersNode } }) =>
  Promise.all([workersNode.pause(DEATH), worker.pause(DEATH + 2)]);

/**
 * A pause also stops the worker of the node's machine. With placement, a worker leaves the node before it returns.
 * @param {Round} round
 * @param {any} node
 * @param {"pause" | "cut"} how
 * @param {number} seconds
 */
export function stallBriefly({ site }, node, how, seconds) {
  if (how === "cut") return site.partition([node], site.nodes, seconds);
  const worker = site.workers[site.nodes.indexOf(node)];
  return Promise.all([node.pause(seconds), worker?.pause(seconds)]);
}
