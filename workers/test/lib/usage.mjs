// The CPU time and the memory of processes, from Linux's /proc.

import { readFileSync, readdirSync, writeFileSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";

/** @typedef {{pid: number}} Running */

/** For each process, the last known nanoseconds of each thread. A thread idles for seconds before it ends. @type {WeakMap<Running, Map<string, number>>} */
const threadTimes = new WeakMap();

/** Yields the id of each thread with the text of one of its files. @param {Running} running @param {string} file */
function* readThreads({ pid }, file) {
  for (const thread of readdirSync(`/proc/${pid}/task`)) {
    try {
      yield [thread, readFileSync(`/proc/${pid}/task/${thread}/${file}`, "utf8")];
    } catch (error) {
      if (!["ENOENT", "ESRCH"].includes(error.code)) throw error;
    }
  }
}

/** The ids of these threads, the oldest first unless ids have wrapped around. @param {Running} running @param {string} name */
export function threadsNamed(running, name) {
  const named = [...readThreads(running, "comm")].filter(([, text]) => text.trim() === name);
  return named.map(([thread]) => Number(thread)).sort((a, b) => a - b);
}

/** Whether SIGSTOP has reached all threads. Until then, the others go on. @param {Running} running */
export function isStopped(running) {
  return [...readThreads(running, "status")].every(([, status]) => /^State:\s+T/m.test(status));
}

/** Exact enough for a single call. A thread that starts and ends between two readings is missed. @param {Running} running */
export function threadsCpuMs(running) {
  const times = threadTimes.get(running) ?? new Map();
  threadTimes.set(running, times);
  for (const [thread, text] of readThreads(running, "schedstat")) times.set(thread, parseInt(text));
  return [...times.values()].reduce((sum, time) => sum + time) / 1e6;
}

/** Of all threads since the start, in steps of 10 ms. @param {Running} running */
export function totalCpuMs({ pid }) {
  const [user, system] = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ").slice(11);
  return 10 * (Number(user) + Number(system));
}

/** The resident memory. @param {Running} running @param {"VmRSS" | "VmHWM"} field now, or at its peak */
export const megabytes = ({ pid }, field = "VmRSS") =>
  (parseInt(readFileSync(`/proc/${pid}/status`, "utf8").split(`${field}:`)[1]) * 1024) / 1e6;

/** @param {Running} running */
export const forgetPeak = ({ pid }) => writeFileSync(`/proc/${pid}/clear_refs`, "5");

/** Waits until the allocator has returned the freed memory, and resolves to the rest. @param {Running} running */
export async function restingMegabytes(running) {
  for (;;) {
    const before = megabytes(running);
    await delay(3000);
    if (megabytes(running) > before - 5) return megabytes(running);
  }
}

/** Whether each thread sleeps for most of the next 400 ms. Unlike CPU time, this also works on a busy machine. @param {Running[]} all */
export async function areIdle(all) {
  const timesAwake = new Map();
  for (let sample = 0; sample < 10; sample += 1) {
    for (const [thread, text] of all.flatMap((running) => [...readThreads(running, "stat")])) {
      if (text.includes(") R ")) timesAwake.set(thread, (timesAwake.get(thread) ?? 0) + 1);
    }
    await delay(40);
  }
  return [...timesAwake.values()].every((count) => count < 5);
}

/** The resident memory without mapped files. @param {Running} running */
export const anonymousKiB = ({ pid }) =>
  Number(/RssAnon:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"))[1]);
