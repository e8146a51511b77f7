// Direct streams to clients of all nodes. A slow node may delay only its own clients.

import { setTimeout as delay } from "node:timers/promises";
import { PATIENCE } from "../lib/until.mjs";
import { openAtNodes } from "./clients.mjs";

/** Two clients of a node get 160 kB a second from each worker, which is more than a narrow link carries. */
const CLIENTS_AT_NODE = 4;
const PART_BYTES = 4000;

/** The healthy clients must be served as before from this time of the fault on. */
const SETTLING = 30_000;
const MEASURING = 8000;

export class Streams {
  #parts = 0;

  /** Measures the service before the fault. @param {import("./site.mjs").Site} site @param {string} slowRole */
  async start(site, slowRole) {
    const clients = Array.from({ length: CLIENTS_AT_NODE }, (_, at) => openAtNodes(site, `stream${at}`)).flat();
    this.site = site;
    this.stop = () => clients.forEach((client) => client.close());
    this.healthy = clients.filter(({ name }) => !name.endsWith(slowRole));
    for (const { socket } of clients) socket.on("connect", () => socket.emit("stream", PART_BYTES));
    for (const { socket } of this.healthy) socket.on("part", () => (this.#parts += 1));
    await site.until("the streams", () => clients.every(({ socket }) => socket.connected));
    this.before = await this.#measure();
    return this;
  }

  /** Each event causes a replicated emit, and its ack waits for that. */
  async #measure() {
    const partsBefore = this.#parts;
    const acks = [];
    for (const end = Date.now() + MEASURING; Date.now() < end; await delay(230)) {
      const { name, socket } = this.healthy[acks.length % this.healthy.length];
      const sent = Date.now();
      acks.push(
        socket
          .timeout(PATIENCE)
          .emitWithAck("say", name, 0, "")
          .then(() => Date.now() - sent),
      );
    }
    const parts = this.#parts - partsBefore;
    const times = (await Promise.all(acks)).sort((a, b) => a - b);
    return { parts, ackMs: times[times.length >> 1] };
  }

  /** Runs during the fault. Resolves to a summary. */
  async judge() {
    const { site, before } = this;
    await delay(SETTLING);
    const { parts, ackMs } = await this.#measure();
    const { warnings } = await site.roles.L.status();
    const closed = this.healthy.filter(({ problem }) => problem);
    this.stop();
    const summary = `at healthy nodes, the median ack took ${ackMs} ms (before: ${before.ackMs}), and ${parts} parts came (${before.parts})`;
    if (ackMs > 2 * before.ackMs + 100 || parts < 0.8 * before.parts) throw new Error(summary);
    if (closed.length > 0) throw new Error(`${closed[0].name} was disconnected: ${closed[0].problem}`);
    if (site.workers.some(({ process }) => warnings.join().includes(process.name)))
      throw new Error(`the status blames a healthy worker: ${warnings.join("; ")}`);
    return summary;
  }
}
