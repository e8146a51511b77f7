// Waits until the packets that a system has sent so far have arrived: each process sends a mark behind them.
// Witnesses are clients in namespaces that no program touches. They show that a mark has passed Redis or the log,
// and the direct links, also at a place where the program has no client.

import { until } from "../lib/cluster.mjs";
import { Client, openConnection } from "./client.mjs";
import { PLACES } from "./setups.mjs";

const WITNESSES = ["/witness", "/direct-witness"];

export class Barrier {
  #system;
  /** @type {Client[]} */
  #witnesses = [];
  #round = 0;

  /** @param {import("./system.mjs").System} system */
  constructor(system) {
    this.#system = system;
  }

  async open() {
    for (const place of PLACES) {
      const connection = openConnection(this.#system.addressOf(place));
      for (const name of WITNESSES) this.#witnesses.push(new Client(connection, name, { label: `${name} ${place}` }));
    }
    for (const witness of this.#witnesses) await witness.connect();
    // Python subscribes to Redis in the background, and misses marks until then.
    await until("marks from each process at each witness", async () => {
      const marks = await this.#mark(WITNESSES, false);
      await this.reports();
      return this.#witnesses.every((witness) => witness.hasMarks(marks(witness)));
    });
  }

  /** Resolves to a function that gives the marks which a client will receive. */
  async #mark(namespaces, byEmitter) {
    const round = ++this.#round;
    const send = async (app, place) => {
      const mark = `${round}/${place}`;
      return { mark, reached: await app.command("mark", { mark, namespaces, byEmitter }) };
    };
    const sent = await Promise.all(this.#system.apps.map(send));
    return ({ namespace }) => sent.filter(({ reached }) => reached.includes(namespace)).map(({ mark }) => mark);
  }

  /**
   * @param {Client[]} clients
   * @param {boolean} byEmitter whether the emitters of the processes send the marks
   */
  async pass(clients, byEmitter) {
    const all = [...clients, ...this.#witnesses];
    const marks = await this.#mark([...new Set(all.map(({ namespace }) => namespace))], byEmitter);
    await Promise.all(all.map((client) => client.untilMarks(marks(client))));
  }

  /** The request takes a client's way to each process, so it arrives behind what the node had for that process. */
  reports() {
    const ask = async (witness) => {
      const answer = await witness.ask("report");
      if (!answer) throw new Error(`${witness.label} was disconnected: ${JSON.stringify(witness.packets)}`);
      return answer[0];
    };
    return Promise.all(this.#witnesses.filter(({ namespace }) => namespace === WITNESSES[0]).map(ask));
  }

  close() {
    for (const witness of this.#witnesses) witness.socket.close();
  }
}
