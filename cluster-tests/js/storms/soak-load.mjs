// The clients and the backend of the soak. A call that fails for a temporary cause is only counted.

import { randomUUID } from "node:crypto";
import { Agent, request } from "node:http";
import { io } from "socket.io-client";
import { pick, random } from "../../../workers/test/lib/random.mjs";
import { KEY } from "../push/push.mjs";
import { range, tokenOf } from "./setups.mjs";

const CLIENTS = 200;
/** So many clients are never replaced. */
const REGULARS = 10;
/** What happens in each round. */
const ROUND = { connects: 1, edits: 2, pushes: 2, sessionWrites: 1 };
/** With this, the log begins a new file every few minutes, so the disk has several peaks in each third of an hour. */
const LARGE_TEXT = "x".repeat(40_000);
const TRANSPORTS = [["polling"], ["polling", "websocket"], ...range(5).map(() => ["websocket"])];
const CALL_TIMEOUT = 30_000;

export class Load {
  counts = {
    connects: 0,
    "polling connects": 0,
    recoveries: 0,
    "acks of Node.js": 0,
    "acks of Python": 0,
    "ignored acks": 0,
    pushes: 0,
    received: 0,
  };
  /** Calls that an outage or a slow machine has failed. */
  failures = { events: 0, pushes: 0 };
  /** Counts the failures after which a client or a backend gives up, by their description. */
  refusals = new Map();
  #nodes;
  #clients = [];
  #users = 0;
  #agent = new Agent({ keepAlive: true, maxSockets: 8 });

  constructor(nodes) {
    this.#nodes = nodes;
  }

  #anyUrl() {
    return pick(this.#nodes).url;
  }

  #refuse(description) {
    this.refusals.set(description, (this.refusals.get(description) ?? 0) + 1);
  }

  /** Three users in a row share a document, so old placement keys go out of use. Each fifth user has none. */
  #open() {
    const number = this.#users++;
    const user = `u${number}`;
    const client = io(this.#anyUrl(), {
      forceNew: true,
      transports: TRANSPORTS[number % TRANSPORTS.length],
      query: number % 5 === 4 ? {} : { doc: Math.floor(number / 3) },
      auth: (give) => give({ token: tokenOf(user, 7200) }),
    });
    client.io.on("reconnect_attempt", () => (client.io.uri = this.#anyUrl()));
    client.on("connect", () => {
      this.counts[client.recovered ? "recoveries" : "connects"] += 1;
      if (!client.io.opts.transports.includes("websocket")) this.counts["polling connects"] += 1;
    });
    client.on("connect_error", ({ message }) => client.active || this.#refuse(`a client was refused: ${message}`));
    client.on("disconnect", (reason) => reason === "io server disconnect" && this.#refuse("a client was sent away"));
    client.onAny(() => (this.counts.received += 1));
    client.on("question", (ack) => (number % 4 === 0 ? (this.counts["ignored acks"] += 1) : ack()));
    return Object.assign(client, { user });
  }

  /** A third of the clients log out, a third never come back, and a third recover. */
  #replace() {
    const place = REGULARS + Math.floor(random() * (CLIENTS - REGULARS));
    const client = this.#clients[place];
    const way = pick(["log out", "vanish", "recover"]);
    if (way !== "log out") client.io.engine.close();
    if (way === "recover") return;
    client.close();
    this.#clients[place] = this.#open();
  }

  /** Resolves to whether a worker has acknowledged the event. */
  async #edit(client) {
    if (!client.connected) return false;
    try {
      const language = await client.timeout(CALL_TIMEOUT).emitWithAck("edit", "x".repeat(100));
      this.counts[language === "python" ? "acks of Python" : "acks of Node.js"] += 1;
      return true;
    } catch {
      this.failures.events += 1;
      return false;
    }
  }

  #push(call, fields) {
    const headers = { authorization: `Bearer ${KEY}`, "idempotency-key": randomUUID() };
    const options = { method: "POST", headers, agent: this.#agent, signal: AbortSignal.timeout(CALL_TIMEOUT) };
    const asking = request(`http://${pick(this.#nodes).addresses.push}/v1/${call}`, options, (response) => {
      const status = response.resume().statusCode;
      if (status === 200) this.counts.pushes += 1;
      else if (status > 500 || status === 429) this.failures.pushes += 1;
      else this.#refuse(`${call} has got the status ${status}`);
    });
    asking.on("error", () => (this.failures.pushes += 1));
    asking.end(JSON.stringify({ to: { session: { user: pick(this.#clients).user } }, ...fields }));
  }

  /** Starts the calls of one round, and waits for none. */
  round(number) {
    if (this.#clients.length < CLIENTS) return void this.#clients.push(...range(25).map(() => this.#open()));
    range(ROUND.connects).forEach(() => this.#replace());
    range(ROUND.edits).forEach(() => this.#edit(pick(this.#clients)));
    range(ROUND.pushes).forEach(() => this.#push("emit", { event: "note", args: [LARGE_TEXT] }));
    range(ROUND.sessionWrites).forEach(() => this.#push("set_session", { set: { seen: number } }));
  }

  /** Sends an event from each client that has not had an ack since the load ended. Resolves to the number of the rest. */
  async countUnserved() {
    const waiting = this.#clients.filter(({ isServed }) => !isServed);
    await Promise.all(waiting.map(async (client) => (client.isServed = await this.#edit(client))));
    return waiting.filter(({ isServed }) => !isServed).length;
  }

  leave() {
    for (const client of this.#clients) client.close();
    this.#agent.destroy();
  }
}
