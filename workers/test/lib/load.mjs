// Clients that send numbered events to `apps/counter.*` as fast as it answers, and check all that comes back.

import assert from "node:assert/strict";
import { ask, connect } from "./clients.mjs";
import { until } from "./cluster.mjs";

const CLIENTS = 6;
/** Events of one client that are under way at a time. */
const WINDOW = 3;

class Sender {
  sent = 0;
  acked = 0;
  isSending = true;
  /** The last number of each kind of packet: "own", "room", and the broadcasts of each client by its id. */
  last = new Map();

  constructor(client, load) {
    this.client = client;
    this.load = load;
    client.on("disconnect", (reason) => load.faults.push(`disconnected: ${reason}`));
    client.on("left", (reason) => load.faults.push(`the application saw a disconnect: ${reason}`));
    client.on("stray", (number) => load.faults.push(`emit ${number} reached a room that the socket had left`));
    client.on("own", (number) => this.#received("own", number));
    client.on("room", (number) => this.#received("room", number, "own"));
    client.on("all", (id, number) => this.#received(id, number, id === client.id ? "room" : undefined));
  }

  #received(kind, number, earlierKind) {
    const last = this.last.get(kind) ?? 0;
    if (number !== last + 1) this.load.faults.push(`${kind}: ${number} after ${last}`);
    if (earlierKind && !(this.last.get(earlierKind) >= number))
      this.load.faults.push(`${kind} ${number} overtook ${earlierKind}`);
    this.last.set(kind, number);
  }

  send() {
    const number = ++this.sent;
    this.client.emit("count", number, (counted, pid) => {
      if (counted !== number) this.load.faults.push(`socket.data counted ${counted} at event ${number}`);
      this.#received("ack", number, this.client.id);
      this.acked += 1;
      this.load.workers.add(pid);
      if (this.isSending) this.send();
    });
  }
}

class Load {
  faults = [];
  /** The pids of all workers that have answered. */
  workers = new Set();

  constructor(clients) {
    this.senders = clients.map((client) => new Sender(client, this));
    this.resume();
  }

  pause() {
    for (const sender of this.senders) sender.isSending = false;
  }

  resume() {
    for (const sender of this.senders) {
      sender.isSending = true;
      while (sender.sent - sender.acked < WINDOW) sender.send();
    }
  }

  #untilEach(what, condition) {
    const check = () => {
      assert.deepEqual(this.faults.slice(0, 10), []);
      return this.senders.every(condition);
    };
    return until(what, check, () => this.senders.map(({ sent, acked, last }) => ({ sent, acked, last })));
  }

  /** Waits until each client has the acks of `count` events that it has not sent yet. */
  progress(count = 1) {
    const goals = this.senders.map(({ sent }) => sent + count);
    return this.#untilEach("more acks", ({ acked }, i) => acked >= goals[i]);
  }

  /** Stops sending, waits for every ack and delivery, and returns a summary. */
  async finish() {
    this.pause();
    await this.#untilEach("all acks", ({ sent, acked }) => sent === acked);
    await this.#untilEach("all broadcasts", ({ last }) =>
      this.senders.every(({ client, sent }) => last.get(client.id) === sent),
    );
    const events = this.senders.reduce((sum, { sent }) => sum + sent, 0);
    return `${events} events, ${events * (CLIENTS + 2)} deliveries, ${this.workers.size} workers`;
  }
}

/** Spreads the clients over `nodes`. The first two use polling. */
export async function startLoad(t, nodes) {
  const clients = [];
  for (let i = 0; i < CLIENTS; i++) {
    clients.push(await connect(t, nodes[i % nodes.length].url, { transports: [i < 2 ? "polling" : "websocket"] }));
    await ask(clients[i], "enter");
  }
  return new Load(clients);
}
