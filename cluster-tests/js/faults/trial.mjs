// Runs one row: starts a deployment, keeps the fault until the service is judged, repairs it, and checks the cluster.

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { LONG_PATIENCE } from "../../../workers/test/lib/deployment.mjs";
import { untilStatesAreEqual } from "../lib/states.mjs";
import { PATIENCE } from "../lib/until.mjs";
import { untilBlamed } from "./blame.mjs";
import { openAtNodes, openBehindBalancers, openWebSockets } from "./clients.mjs";
import { INJECTIONS } from "./injections.mjs";
import { INTERVAL, Probes } from "./probes.mjs";
import { IS_TIMED, Site, untilHealthy } from "./site.mjs";
import { Streams } from "./streams.mjs";

/** The yardstick: service must be back after this time, or this long after `cluster.isolation_timeout`. */
const LIMIT = 30_000;
const AFTER_ISOLATION = 15_000;
const UNTIMED_LIMIT = 180_000;

/** So many rounds in a row are steady service. `STEADY` gives a time in seconds. */
const STEADY_ROUNDS = 1 + Math.ceil((Number(process.env.STEADY || 10) * 1000) / INTERVAL);

/** How long a fault lasts that no kill would cure. That is long enough for the scaled `cluster.isolation_timeout`. */
const INCURABLE = 20_000;

/** How long all nodes are slow or paused. A single node gives up sooner, and a worker leaves a silent node later. */
const AT_ALL_NODES = 15_000;

const seconds = (milliseconds) => `${(milliseconds / 1000).toFixed(0)} s`;

export class Trial {
  #streams;
  #phase = "before the fault";
  #began = Date.now();
  #summary = [];

  /** @param {import("./rows.mjs").Row} row @param {{after(end: () => unknown): void}} hooks */
  constructor(row, hooks) {
    this.row = row;
    this.deployment = new Site(row, hooks);
    this.probes = new Probes(this.deployment, IS_TIMED ? 5000 : PATIENCE / 2);
  }

  /** Resolves to a summary. */
  async run() {
    const { row, deployment, probes } = this;
    await deployment.start(await probes.startBackend());
    await this.#takePlaces();
    if (row.setup.hasStreams) this.#streams = await new Streams().start(deployment, row.culprits[0]);

    this.#phase = "during the fault";
    this.#began = Date.now();
    await INJECTIONS[row.fault.kind](deployment, row.fault, () => this.#duringFault());

    this.#phase = "after the repair";
    const repaired = Date.now();
    probes.canCommit = () => true;
    for (const node of deployment.nodes) await deployment.untilReady(node);
    probes.add(openAtNodes(deployment, "new"));
    await this.#untilServed();
    if (row.hitsAll) this.#assertNobodyWasClosed();
    probes.stop();
    await untilHealthy(deployment);
    this.#summary.push(`healthy ${seconds(Date.now() - repaired)} after the repair`);
    await untilStatesAreEqual(deployment.nodes, LONG_PATIENCE);
    deployment.assertNoError();
    return this.#summary.join("; ");
  }

  /** Brings workers and clients to their nodes. On a busy machine, the leader can change meanwhile. */
  async #takePlaces() {
    const { row, deployment, probes } = this;
    for (;;) {
      await deployment.untilWorkersAreLinked();
      // HAProxy itself refuses polls while no node is ready.
      probes.add([...openWebSockets(deployment), ...(row.hitsAll ? [] : openBehindBalancers(deployment))]);
      await this.#untilServed();
      if ((await deployment.roles.L.status()).leader === deployment.roles.L.id) return deployment.freeWorkers();
      probes.stop();
      await deployment.findRoles();
    }
  }

  async #untilServed() {
    const { deployment, probes } = this;
    const since = Date.now();
    const isServed = () => probes.streak(since).good.length > 0;
    await deployment.until("service for all clients", isServed, () =>
      probes.describe(Date.now() - 2 * probes.patience),
    );
  }

  async #duringFault() {
    const { row, deployment, probes } = this;
    if (this.#streams) return this.#summary.push(await this.#streams.judge());
    if (row.hitsAll) return delay(AT_ALL_NODES);
    if (row.culprits.length === 0) return this.#outlastIncurable();
    const culprits = row.culprits.map((role) => deployment.roles[role]);
    probes.witness = deployment.nodes.find((node) => !culprits.includes(node));
    probes.canCommit = (node, leader) => this.#canCommit(node, leader);
    await this.#untilSteady();
    // A worker's broken link is no fault of a node.
    const suspects = row.fault.kind === "workerLink" ? [] : culprits.map(({ id }) => id);
    const { out, alerts } = await untilBlamed(deployment, suspects, IS_TIMED ? 15_000 : LONG_PATIENCE);
    await this.#untilSteady();
    const { failure, good } = probes.streak(this.#began);
    this.#summary.push(failure ? `served after ${seconds(good[0].at - this.#began)}` : "served throughout");
    this.#summary.push(
      `${out ? this.#roleOf(deployment.nodes.find(({ id }) => id === out)) : "no node"} is out`,
      ...alerts,
    );
  }

  #roleOf(node) {
    return Object.keys(this.deployment.roles).find((role) => this.deployment.roles[role] === node);
  }

  #canCommit(node, leader) {
    const { kind, parts } = this.row.fault;
    const role = this.#roleOf(node);
    const leaderRole = this.#roleOf(leader);
    if (kind === "links") return !parts.includes(role + leaderRole) && !parts.includes(leaderRole + role);
    return kind === "workerLink" || !parts.includes(role);
  }

  /** A node can serve from its memory at first, and a cure can begin an outage. So the watch never ends before `LIMIT`. */
  async #untilSteady() {
    const { deployment, probes } = this;
    const limit = IS_TIMED
      ? Math.max(LIMIT, this.#isolatesNode() ? deployment.isolationSeconds * 1000 + AFTER_ISOLATION : 0)
      : Date.now() - this.#began + UNTIMED_LIMIT;
    for (;;) {
      deployment.assertNoError();
      const { failure, good } = probes.streak(this.#began);
      // The next round must still begin within the limit.
      if (failure && failure.at + INTERVAL - this.#began > limit) {
        const lacks = probes.describe(failure.at - probes.patience - INTERVAL);
        throw new Error(`service is not steady after ${seconds(limit)}:\n  ${lacks.join("\n  ")}`);
      }
      if (good.length >= STEADY_ROUNDS && good.at(-1).at - this.#began >= LIMIT - INTERVAL) return;
      await delay(500);
    }
  }

  /** Whether a node reaches no majority of the voters. */
  #isolatesNode() {
    const { fault, setup } = this.row;
    const voters = [...setup.roles.replace(/[XY]/g, "")];
    return [...setup.roles].some(
      (from) => voters.filter((to) => !fault.parts.includes(from + to)).length * 2 <= voters.length,
    );
  }

  /** Such a fault may stop the service. But a leader whose own links work must keep most nodes in service. */
  async #outlastIncurable() {
    const { row, deployment } = this;
    await delay(INCURABLE);
    this.#summary.push("no kill would cure it");
    if (row.fault.parts.some((direction) => direction.includes("L"))) return;
    const ready = (await Promise.all(deployment.nodes.map((node) => node.status()))).filter((status) => status.ready);
    if (ready.length * 2 <= deployment.nodes.length) throw new Error(`only ${ready.length} nodes are in service`);
  }

  #assertNobodyWasClosed() {
    const closes = this.probes.results.filter(({ at, isDisconnect }) => isDisconnect && at >= this.#began);
    if (closes.length > 0)
      throw new Error(`all nodes had the same fault, but:\n  ${closes.flatMap(({ lacks }) => lacks).join("\n  ")}`);
    this.#summary.push("nobody was closed");
  }

  /** Saves the logs, and resolves to the lines that describe the row. @param {string} directory */
  async report(directory) {
    const { row, deployment, probes } = this;
    const statuses = await Promise.all(deployment.nodes.map((node) => node.status()));
    deployment.saveLogs(directory);
    writeFileSync(join(directory, "status.json"), JSON.stringify(statuses, null, 2));
    const lineOf = ({ at, lacks }) =>
      `${new Date(at).toISOString()} ${seconds(at - this.#began)}: ${lacks?.join("; ") ?? "open"}\n`;
    writeFileSync(join(directory, "rounds.log"), probes.results.map(lineOf).join(""));
    const roles = Object.entries(deployment.roles).map(([role, { id }]) => `${role} is ${id}`);
    const workers = deployment.workers.map(({ id, language, role }) => `${id} (${language}) began at ${role}`);
    return [
      `${[...roles, ...workers].join(", ")}. Handover: ${row.setup.handover}. HAProxy: ${row.setup.haproxy}`,
      `The row has failed ${this.#phase}. The fault began at ${new Date(this.#began).toISOString()}`,
    ];
  }
}
