// Measures how the work of a benchmark delays other clients and the consensus threads.

import { readFileSync } from "node:fs";
import { threadsNamed } from "../../../workers/test/lib/usage.mjs";
import { until, within } from "../lib/until.mjs";
import { LightClient } from "./light-client.mjs";
import { portOf, tokenOf } from "./setups.mjs";

const SAMPLE_MS = 5;

/**
 * One client emits to another, until the returned function is called.
 * @param {object[]} nodes @param {object} options of a `LightClient` @param {boolean} hasTokens @param {number} intervalMs
 * @returns {Promise<() => Promise<{median: number, longest: number, refused: number}>>}
 */
export async function watchEmits(nodes, options, hasTokens, intervalMs) {
  const [sender, receiver] = ["a", "b"].map(
    (user) => new LightClient({ ...options, token: hasTokens ? tokenOf(user) : undefined }),
  );
  const connected = await Promise.all([sender.connect(portOf(nodes[1])), receiver.connect(portOf(nodes[2]))]);
  if (connected.includes(false)) throw new Error(`a client was refused:\n${nodes[1].output}`);
  const waits = [];
  const answers = [];
  receiver.onEvent = (sent) => waits.push(performance.now() - sent);
  const timer = setInterval(() => answers.push(sender.ask(["dm", receiver.id, performance.now()])), intervalMs).unref();
  return async () => {
    clearInterval(timer);
    const refused = (await within("the acks of the bystander", Promise.all(answers))).filter(
      ([answer]) => answer?.error,
    ).length;
    await until("the emits of the bystander", () => waits.length + refused >= answers.length);
    waits.sort((a, b) => a - b);
    return { median: waits[waits.length >> 1], longest: waits.at(-1), refused };
  };
}

/**
 * Samples the consensus threads, until the returned function is called.
 * @param {{pid: number}[]} nodes
 * @returns {() => number} the most milliseconds of CPU time that a thread used without sleeping
 */
export function watchConsensus(nodes) {
  // Later threads of this name do the blocking work of the first.
  const threads = nodes.map((node) => ({
    path: `/proc/${node.pid}/task/${threadsNamed(node, "raft")[0]}`,
    sleeps: -1,
    wokeAtMs: 0,
  }));
  let longest = 0;
  function sample(thread) {
    const cpuMs = parseInt(readFileSync(`${thread.path}/schedstat`, "utf8")) / 1e6;
    const sleeps = Number(/^voluntary_ctxt_switches:\s+(\d+)/m.exec(readFileSync(`${thread.path}/status`, "utf8"))[1]);
    if (sleeps !== thread.sleeps) thread.wokeAtMs = cpuMs;
    thread.sleeps = sleeps;
    longest = Math.max(longest, cpuMs - thread.wokeAtMs);
  }
  const timer = setInterval(() => {
    try {
      threads.forEach(sample);
    } catch {
      // A node has ended. An uncaught error would leave the other nodes running.
      longest = NaN;
    }
  }, SAMPLE_MS).unref();
  return () => {
    clearInterval(timer);
    return longest;
  };
}
