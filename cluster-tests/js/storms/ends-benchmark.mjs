// `make bench-ends`: how long other emits wait when many connections end at once, as at the restart of a balancer.

import { setTimeout as delay } from "node:timers/promises";
import { parseArgs } from "node:util";
import { areIdle } from "../../../workers/test/lib/usage.mjs";
import { until } from "../lib/until.mjs";
import { Crowds, MAX_CROWD } from "./crowds.mjs";
import { watchConsensus, watchEmits } from "./observers.mjs";
import { CONSENSUS_THREAD, startSetup } from "./setups.mjs";

const { values } = parseArgs({
  options: { clients: { type: "string", default: "3000,30000" }, workers: { type: "boolean" } },
});
const sizes = values.clients.split(",").map(Number);
if (!sizes.every((size) => Number.isInteger(size) && size > 0 && size <= 3 * MAX_CROWD))
  throw new Error(`--clients must be numbers from 1 to ${3 * MAX_CROWD} with this \`ulimit -n\``);

/** @param {number} clients */
async function measure(clients) {
  const { cluster, client: options } = await startSetup(
    3,
    ["recovery", values.workers ? "workers" : "tokens"],
    CONSENSUS_THREAD,
  );
  const { nodes } = cluster;
  const crowds = new Crowds(clients, options, true);
  try {
    await crowds.ask("paced", nodes);
    await until("idle nodes", () => areIdle(nodes));
    const firstTerm = await nodes[0].metric("flotilla_raft_term");
    const stopEmits = await watchEmits(nodes, options, true, 10);
    const stopSampling = watchConsensus(nodes);
    const began = performance.now();
    crowds.kill();
    for (const node of nodes)
      await node.until(
        "all ends",
        async () => (await node.metric("flotilla_detached_sockets")) >= clients || delay(100),
      );
    const seconds = (performance.now() - began) / 1000;
    const seen = await stopEmits();
    return {
      clients,
      "all ended, s": Number(seconds.toFixed(1)),
      "median emit, ms": Math.round(seen.median),
      "longest, ms": Math.round(seen.longest),
      "consensus awake, ms": Math.round(stopSampling()),
      "refused emits": seen.refused,
      elections: (await nodes[0].metric("flotilla_raft_term")) - firstTerm,
    };
  } finally {
    crowds.kill();
    await cluster.stop();
  }
}

const rows = [];
for (const size of sizes) rows.push(await measure(size));
console.table(rows);
