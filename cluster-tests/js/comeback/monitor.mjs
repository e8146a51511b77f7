// Reads the nodes' metrics of events and their ended sockets into the history, as an operator would.

import { read } from "./history.mjs";

/**
 * @typedef {Record<keyof typeof METRICS, number>} Counts
 * @typedef {object} Trace What `explain` says of one socket.
 * @property {boolean} isListed whether the cluster still has the socket
 * @property {(string | null)[]} reasons one for each end
 * @typedef {object} Reading
 * @property {number} began
 * @property {number} at
 * @property {Record<string, Counts>} counts by the name of the node's process
 * @property {Record<string, Trace>} traces by the socket's id
 */

const METRICS = {
  events: "flotilla_events_total",
  failures: "flotilla_events_failed_total",
  acks: "flotilla_event_ack_duration_seconds_count",
  awaited: "flotilla_event_acks_awaited",
  lostWorkers: "flotilla_workers_lost_total",
};

/** @type {(text: string, name: string) => number} The set-ups list no event names, so a metric has one series. */
function valueOf(text, name) {
  const series = new RegExp(`^${name}(?:\\{.*\\})? (\\S+)$`, "m").exec(text);
  if (!series) throw new Error(`a node has no metric ${name}`);
  return Number(series[1]);
}

export class Monitor {
  /** @type {Promise<void> | undefined} */
  #running;

  /** @param {import("./round.mjs").Round} round */
  constructor({ site, history }) {
    this.site = site;
    this.history = history;
  }

  /** Adds a `reading` to the history. Calls that overlap share one. */
  read() {
    return (this.#running ??= this.#read().finally(() => (this.#running = undefined)));
  }

  async #read() {
    const began = this.history.now();
    const { nodes } = this.site;
    /** @type {Reading["counts"]} */
    const counts = {};
    for (const node of nodes) {
      const text = await this.site.until(`the metrics of ${node.id}`, () => node.get("/metrics"));
      const values = Object.entries(METRICS).map(([field, name]) => [field, valueOf(text, name)]);
      counts[node.process.name] = Object.fromEntries(values);
    }
    /** @type {Reading["traces"]} */
    const traces = {};
    for (const [at, id] of this.#socketsOfStep().entries())
      traces[id] = await this.#explain(nodes[at % nodes.length], id);
    this.history.add("reading", { began, counts, traces });
  }

  /** @returns {string[]} */
  #socketsOfStep() {
    const { tabs, steps } = read(this.history.events);
    const connections = tabs.flatMap((tab) => tab.connections).filter(({ ended }) => ended > steps.at(-1).at);
    return [...new Set(connections.map(({ socket }) => socket.id))];
  }

  /**
   * @param {{ addresses: { admin: string }, settings: Record<string, unknown> }} node
   * @param {string} socket
   * @returns {Promise<Trace>}
   */
  async #explain({ addresses, settings }, socket) {
    const token = settings["admin.token"];
    const request = {
      method: "POST",
      headers: token ? { authorization: `Bearer ${token}` } : {},
      body: JSON.stringify({
        to: JSON.stringify({ namespace: this.site.setup.namespace, rooms: [socket] }),
        subject: { socket },
      }),
    };
    let text;
    const ask = async () => {
      const response = await fetch(`http://${addresses.admin}/explain`, request);
      text = await response.text();
      return response.ok;
    };
    await this.site.until(`an explanation of ${socket}`, ask, () => text);
    const { sockets, history } = JSON.parse(text);
    const ends = history.sockets.filter(({ id }) => id === socket);
    return { isListed: sockets.some(({ id }) => id === socket), reasons: ends.map(({ reason }) => reason) };
  }
}
