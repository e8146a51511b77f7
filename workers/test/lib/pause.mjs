// Stops a process with SIGSTOP.

import { readdirSync, readFileSync } from "node:fs";
import { until } from "./until.mjs";

/** Resolves when no thread of `child` runs. On a busy machine, its other threads go on until one has taken the signal. */
export async function pause(child) {
  child.kill("SIGSTOP");
  const tasks = `/proc/${child.pid}/task`;
  const isStopped = (task) => {
    try {
      return /^State:\s+T/m.test(readFileSync(`${tasks}/${task}/status`, "utf8"));
    } catch {
      // The thread has ended.
      return true;
    }
  };
  await until(`process ${child.pid} to stop`, () => readdirSync(tasks).every(isStopped));
}
