// `make bench-window`: what clients notice of a full recovery window of the size that `flotilla init` writes.
// It fails after an election or a failed emit.

import assert from "node:assert/strict";
import { setTimeout as delay } from "node:timers/promises";
import { parseArgs } from "node:util";
import { megabytes } from "../../../workers/test/lib/usage.mjs";
import { until } from "../lib/until.mjs";
import { LightClient } from "../storms/light-client.mjs";
import { watchEmits } from "../storms/observers.mjs";
import { CONSENSUS_THREAD, DEFAULTS, portOf, range, startSetup } from "../storms/setups.mjs";
import { PATIENCE } from "./site.mjs";

const WINDOW_BYTES = 256 << 20;
const SETTINGS = { ...CONSENSUS_THREAD, "recovery.max_age": "2m", "recovery.max_bytes": WINDOW_BYTES };
const BURST_BYTES = 100_000;

const { values } = parseArgs({ options: { bytes: { type: "string", default: "200" } } });
if (!/^[1-9]\d{0,3}$/.test(values.bytes)) throw new Error("--bytes must be a number from 1 to 9999");
const text = "x".repeat(Number(values.bytes));
const burst = range(Math.ceil(BURST_BYTES / (text.length + 320))).map((at) => ["room", `room:${at}`, text]);

const { cluster } = await startSetup(3, [], SETTINGS);
const { nodes } = cluster;
const sender = new LightClient({});
const highest = async (name) => Math.max(...(await Promise.all(nodes.slice(0, 3).map((node) => node.metric(name)))));
const keptBytes = () => highest("flotilla_recovery_window_bytes");
const snapshots = () => nodes.map(({ output }) => output.split("snapshot taken").length);
const waitFor = (what, probe) => until(what, async () => (await probe()) || delay(250), undefined, PATIENCE);

/** Sends one burst after the other. @param {Promise<unknown>} end */
async function emitUntil(end) {
  let hasEnded = false;
  async function emit() {
    while (!hasEnded) assert.deepEqual((await sender.ask(...burst)).filter(Boolean), []);
  }
  await Promise.all([emit(), end.finally(() => (hasEnded = true))]);
}

const phases = {
  "the window fills": () => emitUntil(waitFor("a full window", async () => (await keptBytes()) > 0.99 * WINDOW_BYTES)),
  "each node takes a snapshot"() {
    const before = snapshots();
    return emitUntil(waitFor("the snapshots", () => snapshots().every((count, at) => count > before[at])));
  },
  "a node joins": () => emitUntil(cluster.addNode({ ...DEFAULTS, ...SETTINGS, apps: "relay" }, PATIENCE)),
  "the packets expire": () => waitFor("an empty window", async () => (await keptBytes()) < 0.05 * WINDOW_BYTES),
};

const rows = {};
try {
  assert.ok(await sender.connect(portOf(nodes[1])), "the sender was refused");
  for (const [name, run] of Object.entries(phases)) {
    const firstTerm = await highest("flotilla_raft_term");
    const stopEmits = await watchEmits(nodes, {}, false, 40);
    const began = performance.now();
    await run();
    const { median, longest, refused } = await stopEmits();
    const elections = (await highest("flotilla_raft_term")) - firstTerm;
    if (elections > 0 || refused > 0) process.exitCode = 1;
    rows[name] = {
      seconds: Math.round((performance.now() - began) / 1000),
      "median emit, ms": Math.round(median),
      "longest, ms": Math.round(longest),
      "peak memory, MB": Math.round(Math.max(...nodes.map((node) => megabytes(node, "VmHWM")))),
      "failed emits": refused,
      elections,
    };
  }
} finally {
  console.table(rows);
  await cluster.stop();
}
