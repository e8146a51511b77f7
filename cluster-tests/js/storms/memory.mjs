// Measures the memory of live connections for docs/operations/capacity-planning.md. The arguments are setups, such as `workers+tls`.
// All clients connect to one follower, so the other follower shows the cost of the replicated state alone.

import { setTimeout as delay } from "node:timers/promises";
import { anonymousKiB } from "../../../workers/test/lib/usage.mjs";
import { LightClient } from "./light-client.mjs";
import { portOf, range, startSetup, tokenOf } from "./setups.mjs";

/** The first clients pay for buffers and compiled code, and do not count. */
const FIRST_CLIENTS = 2000;
const CLIENTS = 6000;
const SETTLE_MS = 3000;
/** Other work on the machine must not cause an election. */
const PATIENT = { "cluster.lease": "20s", "raft.election_timeout_min": "2s", "raft.election_timeout_max": "4s" };
const BROWSER_HEADERS = [
  "User-Agent: Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/130.0.0.0 Safari/537.36",
  "Origin: http://localhost",
  "Accept-Encoding: gzip, deflate, br, zstd",
  "Accept-Language: en-US,en;q=0.9",
  "Cache-Control: no-cache",
  "Pragma: no-cache",
  `Cookie: session=${"x".repeat(200)}`,
];

/**
 * Resolves to the KiB for each client: of its connection, of its state, and in its worker.
 * @param {string[]} features
 * @returns {Promise<number[]>}
 */
async function measure(features) {
  const { cluster, client: options, workers } = await startSetup(3, features, PATIENT);
  const [, owner, other] = cluster.nodes;
  const processes = [owner, other, ...workers.slice(1, 2)];
  /** @type {LightClient[]} */
  const clients = [];

  /** @param {number} total */
  async function memoryWith(total) {
    const lanes = range(32).map(async () => {
      while (clients.length < total) {
        const token = workers.length > 0 ? tokenOf(`u${clients.length}`) : undefined;
        const client = new LightClient({ ...options, token });
        clients.push(client);
        if (!(await client.connect(portOf(owner), BROWSER_HEADERS))) throw new Error(`refused:\n${owner.output}`);
      }
    });
    await Promise.all(lanes);
    await delay(SETTLE_MS);
    if (!clients.every((client) => client.connected)) throw new Error(`a client was closed:\n${owner.output}`);
    return processes.map(anonymousKiB);
  }

  try {
    const before = await memoryWith(FIRST_CLIENTS);
    const after = await memoryWith(FIRST_CLIENTS + CLIENTS);
    const [all, state, ...worker] = after.map((size, at) => (size - before[at]) / CLIENTS);
    return [all - state, state, ...worker];
  } finally {
    for (const client of clients) client.cut();
    await cluster.stop();
  }
}

console.log("| KiB for each client | On its node | On every node | In its worker |\n| --- | --- | --- | --- |");
for (const setup of process.argv.length > 2 ? process.argv.slice(2) : ["plain", "tls", "workers", "workers+tls"]) {
  const figures = await measure(setup.split("+"));
  console.log(`| ${setup} | ${figures.map((figure) => figure.toFixed(1)).join(" | ")} |`);
}
