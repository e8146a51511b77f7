// `make bench-storm`: nodes die with all their clients, which come back to three others. What do the clients that stay notice?
// Each storm runs beside a control, in which the same clients come 256 at a time from each process.

import { fork } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { until, within } from "../lib/until.mjs";
import { LightClient } from "./light-client.mjs";
import { portOf, range, startSetup, tokenOf } from "./setups.mjs";

const { values } = parseArgs({
  options: {
    clients: { type: "string", default: "18000" },
    setups: { type: "string", default: "plain,recovery+tls,workers" },
  },
});
const CLIENTS = Number(values.clients);
const FILES = Number(/Max open files\s+(\d+)/.exec(readFileSync("/proc/self/limits", "utf8"))[1]);
/** So many nodes die together, each with one process of clients. */
const DOOMED = Math.ceil(CLIENTS / Math.min(18_000, Math.floor(FILES * 0.9)));
if (!(DOOMED >= 1 && DOOMED <= 3)) throw new Error("--clients must be from 1 to 54000, and `ulimit -n` a tenth more than a third of it");

/** One client emits to another 25 times a second. The returned function ends that, and resolves to what they saw. */
async function watch(nodes, options, hasTokens) {
  const [sender, receiver] = ["a", "b"].map((user) => new LightClient({ ...options, token: hasTokens ? tokenOf(user) : undefined }));
  const connected = await Promise.all([sender.connect(portOf(nodes[1])), receiver.connect(portOf(nodes[2]))]);
  if (connected.includes(false)) throw new Error(`a client was refused:\n${nodes[1].output}`);
  const [waits, answers] = [[], []];
  receiver.onEvent = (sent) => waits.push(performance.now() - sent);
  const timer = setInterval(() => answers.push(sender.ask(["dm", receiver.id, performance.now()])), 40).unref();
  return async () => {
    clearInterval(timer);
    const refused = (await within("the acks of the bystander", Promise.all(answers))).filter(([answer]) => answer?.error).length;
    await until("the emits of the bystander", () => waits.length + refused >= answers.length);
    waits.sort((a, b) => a - b);
    return { median: waits[waits.length >> 1], longest: waits.at(-1), refused };
  };
}

async function measure(features, command) {
  const { cluster, client: options } = await startSetup(3 + DOOMED, features);
  const [survivors, doomed, hasTokens] = [cluster.nodes.slice(0, 3), cluster.nodes.slice(3), features.includes("workers")];
  const count = Math.ceil(CLIENTS / DOOMED);
  const crowds = range(DOOMED).map((at) =>
    fork(new URL("crowd.mjs", import.meta.url), [JSON.stringify({ first: at * count, count, options, hasTokens })]));
  async function ask(command, nodes) {
    const results = await Promise.all(crowds.map(async (crowd) => {
      crowd.send({ command, ports: nodes.map(portOf) });
      const [result] = await Promise.race([once(crowd, "message"), once(crowd, "exit")]);
      if (typeof result !== "object" || !result) throw new Error("a process of clients has ended");
      return result;
    }));
    return (key) => results.reduce((sum, result) => sum + result[key], 0);
  }
  try {
    await ask("paced", doomed);
    const term = () => survivors[0].metric("flotilla_raft_term");
    const [firstTerm, stop] = [await term(), await watch(survivors, options, hasTokens)];
    await Promise.all(doomed.map((node) => node.stop("SIGKILL")));
    const began = performance.now();
    const total = await ask(command, survivors);
    const [seconds, seen] = [(performance.now() - began) / 1000, await stop()];
    return {
      "all back, s": Number(seconds.toFixed(1)),
      "median emit, ms": Math.round(seen.median),
      "longest, ms": Math.round(seen.longest),
      recovered: total("recovered"),
      "failed attempts": total("failed"),
      "refused calls": total("refused") + seen.refused,
      elections: (await term()) - firstTerm,
    };
  } finally {
    for (const crowd of crowds) crowd.kill("SIGKILL");
    await cluster.stop();
  }
}

const rows = {};
for (const setup of values.setups.split(",")) {
  for (const command of ["paced", "storm"]) rows[`${setup}, ${command}`] = await measure(setup.split("+"), command);
}
console.log(`${CLIENTS} clients of ${DOOMED} dead node(s) come back to 3 others`);
console.table(rows);
