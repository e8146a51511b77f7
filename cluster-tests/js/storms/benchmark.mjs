// `make bench-storm`: nodes die with all their clients, which come back to three others. What do the clients that stay notice?
// Each storm runs beside a control, in which the same clients come 256 at a time from each process.

import { parseArgs } from "node:util";
import { Crowds, MAX_CROWD } from "./crowds.mjs";
import { watchConsensus, watchEmits } from "./observers.mjs";
import { CONSENSUS_THREAD, hasTokens, startSetup } from "./setups.mjs";

const { values } = parseArgs({
  options: {
    clients: { type: "string", default: "18000" },
    setups: { type: "string", default: "plain,recovery+tls,workers" },
  },
});
const CLIENTS = Number(values.clients);
/** So many nodes die together, each with one process of clients. */
const DOOMED = Math.ceil(CLIENTS / MAX_CROWD);
if (!(DOOMED >= 1 && DOOMED <= 3)) throw new Error("--clients must be from 1 to 54000, and `ulimit -n` a tenth more than a third of it");

async function measure(features, command) {
  const { cluster, client: options } = await startSetup(3 + DOOMED, features, CONSENSUS_THREAD);
  const survivors = cluster.nodes.slice(0, 3);
  const doomed = cluster.nodes.slice(3);
  const crowds = new Crowds(CLIENTS, options, hasTokens(features));
  try {
    await crowds.ask("paced", doomed);
    const term = () => survivors[0].metric("flotilla_raft_term");
    const [firstTerm, stop] = [await term(), await watchEmits(survivors, options, hasTokens(features), 40)];
    const stopSampling = watchConsensus(survivors);
    await Promise.all(doomed.map((node) => node.stop("SIGKILL")));
    const began = performance.now();
    const total = await crowds.ask(command, survivors);
    const [seconds, seen] = [(performance.now() - began) / 1000, await stop()];
    return {
      "all back, s": Number(seconds.toFixed(1)),
      "median emit, ms": Math.round(seen.median),
      "longest, ms": Math.round(seen.longest),
      "consensus awake, ms": Math.round(stopSampling()),
      recovered: total("recovered"),
      "failed attempts": total("failed"),
      "refused calls": total("refused") + seen.refused,
      elections: (await term()) - firstTerm,
    };
  } finally {
    crowds.kill();
    await cluster.stop();
  }
}

const rows = {};
for (const setup of values.setups.split(",")) {
  for (const command of ["paced", "storm"]) rows[`${setup}, ${command}`] = await measure(setup.split("+"), command);
}
console.log(`${CLIENTS} clients of ${DOOMED} dead node(s) come back to 3 others`);
console.table(rows);
