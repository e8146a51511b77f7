// Tracks the processes that are starting, so that their starts count towards no wait of `until.mjs`.
// Programs have no common sign of readiness. But each computes or reads files until it first waits for input.

import { readFileSync, readdirSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";

/** After this time, a process counts as started even if it is still busy. */
export const START_PATIENCE = 180_000;

const LOOK_INTERVAL_MS = 100;
/** A single look can miss work that passes from one thread to another. */
const IDLE_LOOKS = 2;

/** @type {Set<Promise<void>>} */
const starts = new Set();

/**
 * Whether a thread of the process or of a descendant runs, or waits for a core or a disk.
 * @param {number | string | undefined} pid
 * @returns {boolean}
 */
function isBusy(pid) {
  try {
    return readdirSync(`/proc/${pid}/task`).some((thread) => {
      const read = (/** @type {string} */ file) => readFileSync(`/proc/${pid}/task/${thread}/${file}`, "utf8");
      return /\) [RD] /.test(read("stat")) || read("children").match(/\d+/g)?.some(isBusy);
    });
  } catch {
    return false; // The process has ended, or the system is not Linux.
  }
}

/** @param {import("node:child_process").ChildProcess} child @param {number} patience */
async function untilIdle(child, patience) {
  const giveUp = performance.now() + patience;
  let idleLooks = 0;
  while (idleLooks < IDLE_LOOKS && performance.now() < giveUp && (child.exitCode ?? child.signalCode) === null) {
    await delay(LOOK_INTERVAL_MS);
    idleLooks = isBusy(child.pid) ? 0 : idleLooks + 1;
  }
}

/**
 * Call this with each new process. Returns `child`.
 * @template {import("node:child_process").ChildProcess} Child
 * @param {Child} child
 */
export function trackStart(child, patience = START_PATIENCE) {
  const start = untilIdle(child, patience);
  starts.add(start);
  void start.then(() => starts.delete(start));
  return child;
}

/** Resolves when the present starts have ended. Later ones do not count, or concurrent tests would prolong a wait. */
export async function afterStarts() {
  // Includes the process in `Promise.all([wait(), spawn()])`.
  await Promise.resolve();
  await Promise.all(starts);
}
