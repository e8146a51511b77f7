// Compares the replicated states of running nodes.

import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { cpSync, rmSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";
import { promisify } from "node:util";
import { FLOTILLA } from "../../../workers/test/lib/cluster.mjs";
import { until } from "./until.mjs";
import { call } from "../push/push.mjs";

/** The gauges that count rows of the state in a node's memory. */
const GAUGES = /^flotilla_(raft_applied_index|rooms|sessions|presence_members|revocations) (\d+)$/gm;

async function readMemory({ addresses }) {
  const text = await (await fetch(`http://${addresses.admin}/metrics`)).text();
  const { raft_applied_index: index, ...rows } = Object.fromEntries(
    [...text.matchAll(GAUGES)].map(([, name, value]) => [name, value]),
  );
  return { index, value: JSON.stringify(rows) };
}

/** A running node locks its data, so `flotilla inspect` reads a copy. A copy that overlaps a write can fail. */
async function readDisk({ machine: { dataDir }, program = FLOTILLA }) {
  const copy = `${dataDir}.copy`;
  rmSync(copy, { recursive: true, force: true });
  cpSync(dataDir, copy, { recursive: true });
  const { stdout } = await promisify(execFile)(program, ["inspect", "--data-dir", copy]);
  const { index, digest } = JSON.parse(stdout);
  return { index, value: digest };
}

/** A log saves its commit index only with the next entry, so the logs of an idle cluster can differ in it for ever. */
function addEntry([node]) {
  const body = { to: { rooms: ["nobody"] }, event: "nothing" };
  return call(node, "emit", body, { "idempotency-key": randomUUID() }).catch(() => {});
}

async function untilEqual(what, nodes, read, patience, beforeRetry) {
  let states;
  async function probe() {
    states = await Promise.all(nodes.map((node) => read(node).catch((error) => ({ error: error.message }))));
    const [first] = states;
    if (states.every(({ index, value }) => index > 0 && index === first.index && value === first.value)) return true;
    await beforeRetry?.(nodes);
    return delay(200);
  }
  await until(what, probe, () => Object.fromEntries(nodes.map(({ id }, at) => [id, states[at]])), patience);
}

/**
 * Waits until all nodes have the same state at the same index of the log. That needs a pause in the traffic.
 * `program` reads the node's disk.
 * @param {{id: string, addresses: {admin: string}, machine: import("../../../workers/test/lib/machine.mjs").Machine, program?: string}[]} nodes @param {number} patience
 */
export async function untilStatesAreEqual(nodes, patience) {
  await untilEqual("equal states in the nodes' memory", nodes, readMemory, patience);
  await untilEqual("equal states on the nodes' disks", nodes, readDisk, patience, addEntry);
}
