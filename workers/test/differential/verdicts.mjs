// Compares what `flotilla watch` says about each emit with the packets that clients have received.

import { randomInt } from "node:crypto";
import { until } from "../lib/until.mjs";
import { isWorker } from "./setups.mjs";

/** @import { Observation } from "./player.mjs" */

/** Polls the admin port as the command does. Without a subject, it sees each emit of all nodes. */
class Watch {
  #url;
  #request;
  /** As text, because a cursor has an integer that a JavaScript number cannot hold. */
  #cursors = [];
  /** The `emit` lines since the last `clear`. `undefined` if some are missing. */
  emits;

  constructor(node, subject) {
    this.#url = `http://${node.addresses.admin}/watch`;
    this.#request = JSON.stringify({ id: randomInt(2 ** 47), filter: { subject, payloads: false } });
  }

  /** The first poll starts the watch. */
  async poll() {
    const body = `${this.#request.slice(0, -1)},"cursors":[${this.#cursors}]}`;
    const response = await fetch(this.#url, { method: "POST", body });
    const text = await response.text();
    if (!response.ok) throw new Error(`watch has failed: ${text}`);
    const reports = JSON.parse(text).map(({ lines }) => lines.Ok);
    const lines = reports.flatMap((report) => report?.lines ?? []).map((line) => JSON.parse(line));
    const isComplete = reports.every((report) => report?.continues) && !lines.some(({ kind }) => kind === "skipped");
    if (isComplete) this.emits?.push(...lines.filter(({ kind }) => kind === "emit"));
    else this.emits = undefined;
    this.#cursors = text.match(/\{"journal":\d+,"read":\d+\}/g) ?? [];
  }
}

export class Verdicts {
  #system;
  #all;
  /** @type {{ label: string, watch: Watch } | undefined} */
  #subject;
  #begin = "";
  /** How many verdicts were compared, and how often there was none. */
  counts;

  /** @param {import("./system.mjs").System} system */
  constructor(system, counts) {
    this.#system = system;
    this.#all = new Watch(system.firstNode);
    this.counts = counts;
  }

  get #watches() {
    return this.#subject ? [this.#all, this.#subject.watch] : [this.#all];
  }

  /** Also compares `reached` for this socket, from the next step on. */
  async watchSocket(label, id) {
    this.#subject = { label, watch: new Watch(this.#system.firstNode, { socket: id }) };
    await this.#subject.watch.poll();
  }

  async beginProgram() {
    this.#subject = undefined;
    await this.#all.poll();
  }

  /** A worker can learn of a lost connection before the log has it. Until then, `watch` counts the socket. */
  async untilOffline({ id, namespace, label }) {
    const body = JSON.stringify({ to: JSON.stringify({ namespace, everyone: true }), subject: { socket: id } });
    await until(`the end of ${label} in the log`, async () => {
      const url = `http://${this.#system.firstNode.addresses.admin}/explain`;
      const response = await fetch(url, { method: "POST", body });
      if (!response.ok) throw new Error(`explain has failed: ${await response.text()}`);
      return (await response.json()).reached === false;
    });
  }

  get hasSocket() {
    return this.#subject !== undefined;
  }

  beginStep() {
    this.#begin = new Date().toISOString().slice(0, -1);
    for (const watch of this.#watches) watch.emits = [];
  }

  /**
   * An event has one name, but may be several emits.
   * @param {Observation} observation of Flotilla
   * @param {import("./plan.mjs").Plan} plan with the state from before the step
   * @param {import("./plan.mjs").Action[]} actions of the step
   * @returns {Promise<string[]>} the lines that describe false verdicts
   */
  async differences({ packets, sockets }, plan, actions) {
    await Promise.all(this.#watches.map((watch) => watch.poll()));
    const labels = plan.sockets.filter(({ place }) => isWorker(this.#system.setup, place)).map(({ label }) => label);
    const labelsOf = (wanted) => actions.filter(({ kind }) => kind === wanted).map(({ label }) => label);
    const newcomers = labelsOf("connect");
    // A replay does not make a client a recipient.
    const received = (label, name) =>
      labelsOf("offline").includes(label) ? 0 : packets[label].filter(({ event }) => event === name).length;
    // A client that leaves can be a recipient, and get nothing.
    const ended = labels.filter((label) => (label in plan.state || newcomers.includes(label)) && !(label in sockets));
    const found = [];
    for (const [name, lines] of this.#byEvent(this.#all, "recipients")) {
      const claimed = lines.reduce((sum, { recipients }) => sum + recipients, 0);
      const actual = labels.reduce((sum, label) => sum + received(label, name), 0);
      if (claimed < actual || claimed > actual + ended.length * lines.length)
        found.push(`clients got "${name}" ${actual} times, but watch says ${JSON.stringify(lines)}`);
    }
    const { label, watch } = this.#subject ?? {};
    for (const [name, lines] of label in sockets ? this.#byEvent(watch, "reached") : []) {
      // This watch sees only the emits whose target names the socket.
      const isAll = this.#all.emits?.filter(({ event }) => event === name).length === lines.length;
      const claimed = lines.filter(({ reached }) => reached).length;
      if (isAll ? claimed !== received(label, name) : claimed > received(label, name))
        found.push(`${label} got "${name}" ${received(label, name)} times, but watch says ${JSON.stringify(lines)}`);
    }
    return found;
  }

  /** The lines of this step for each event, if all of them have the verdict `field`. */
  *#byEvent({ emits = [] }, field) {
    const lines = emits.filter(({ event, time }) => event !== "mark" && time >= this.#begin);
    for (const name of new Set(lines.map(({ event }) => event))) {
      const own = lines.filter(({ event }) => event === name);
      const hasVerdict = own.every((line) => field in line);
      this.counts[hasVerdict ? field : "none"] += 1;
      if (hasVerdict) yield [name, own];
    }
  }
}
