// Plays the steps of one program on one system, and observes the result of each.

import { setTimeout as delay } from "node:timers/promises";
import { PATIENCE, until } from "../lib/until.mjs";
import { Client, openConnection } from "./client.mjs";

/** @import { Action } from "./plan.mjs" */

/**
 * @typedef {object} Observation Sockets have their labels in place of their ids.
 * @property {Record<string, { event: string, args: unknown[] }[]>} packets of each client
 * @property {Record<string, object>} sockets the rooms and data of each connected socket, and its process
 * @property {string[]} sharing the sockets whose connection has had another socket
 * @property {string[]} polling the sockets that use this transport
 * @property {{ origin: string, what: string, value: unknown }[]} log results of calls, and what handlers have seen
 */

const mapValues = (value, convert) => JSON.parse(JSON.stringify(value), (_key, item) => convert(item));

const toBuffer = (value) => (value?.$bytes === undefined ? value : Buffer.from(value.$bytes, "hex"));

let lastProgram = 0;
let lastCheck = 0;

export class Player {
  #system;
  #verdicts;
  #namespaces;
  /** @type {Map<string, Client>} by label, also those that have ended */
  #clients = new Map();
  #log = [];
  #sockets = {};
  #lastRound = "";

  /** @param {import("./system.mjs").System} system */
  constructor(system, delivery, verdicts) {
    this.#system = system;
    this.#verdicts = verdicts;
    this.#namespaces = { main: delivery === "direct" ? "/direct" : "/", dynamic: `/team-${++lastProgram}` };
  }

  get #connected() {
    return [...this.#clients.values()].filter(({ isConnected }) => isConnected);
  }

  idOf(label) {
    return this.#clients.get(label).id;
  }

  #withIds(value) {
    return mapValues(value, (item) => this.#clients.get(item)?.id ?? item);
  }

  /** @type {Record<string, (action: any) => Promise<unknown> | unknown>} */
  #actions = {
    connect: ({ label, place, via, namespace, beside, transport, scripts, check }) => {
      const connection =
        this.#clients.get(beside)?.connection ?? openConnection(this.#system.addressOf(place, via), transport);
      const client = new Client(connection, this.#namespaces[namespace], { label, ...this.#withIds(scripts) });
      this.#clients.set(label, client);
      return this.#connect(client, place, check);
    },
    // A client of the application's own port, in a namespace without scripts.
    visit: async ({ place, transport, headers }) => {
      const url = await this.#system.apps[place].listen();
      const connection = openConnection({ ...this.#system.addressOf(place), url }, transport, headers);
      const visitor = new Client(connection, "/witness", { label: "the visitor" });
      await visitor.connect();
      this.#log.push({ origin: "step", what: "headers", value: await visitor.ask("proxy headers") });
      visitor.socket.disconnect();
    },
    leave: ({ label }) => this.#clients.get(label).socket.disconnect(),
    close: ({ label }) => this.#clients.get(label).closeTransport(),
    echo: ({ label, args }) => this.#ask(label, "echo", ...mapValues(args, toBuffer)),
    handler: ({ label, calls }) => this.#ask(label, "run", this.#withIds(calls)),
    event: ({ label, calls }) => {
      this.#clients.get(label).socket.emit("run", this.#withIds(calls));
      // This client must not ask: an official server closes the connection at an event for a socket that has ended.
      return this.#untilReports(`the handler of ${label}`, () => this.#log.some(({ what }) => what === "run"));
    },
    overlap: ({ handlers }) => Promise.all(handlers.map(this.#actions.handler)),
    process: ({ place, namespace, label, calls }) => {
      const details = { calls, id: label, namespace: this.#namespaces[namespace] };
      return this.#system.apps[place].command("run", this.#withIds(details));
    },
    handover: async ({ place, namespace, calls }) => {
      const script = this.#withIds({ calls, namespace: this.#namespaces[namespace] });
      this.#log.push(...(await this.#system.handOver(place, script)));
    },
    // Redis has no recovery, so the official client stays connected. A recovered client must have the same packets.
    offline: async ({ label }) => {
      if (this.#system.isOfficial) return;
      const client = this.#clients.get(label);
      await client.ask("going offline");
      await client.closeTransport();
      client.packets = client.packets.filter(({ event }) => event !== "disconnect");
      const hasEnded = (reports) => !reports.some(({ sockets }) => sockets.includes(client.id));
      await this.#untilReports(`the end of ${label} in its worker`, hasEnded);
      await this.#verdicts?.untilOffline(client);
    },
    recover: async ({ label, place, via, check }) => {
      if (this.#system.isOfficial) return;
      await this.#system.barrier.pass(this.#connected, false);
      const client = this.#clients.get(label);
      client.connection.uri = this.#system.addressOf(place, via).url;
      const { middleware, onConnect, loginData } = client.socket.auth;
      // Python's session loses a key that `connect` no longer writes.
      const written = loginData ?? [...middleware, ...onConnect].filter(({ method }) => method === "set_data");
      client.socket.auth = { ...client.socket.auth, middleware: [], onConnect: [], loginData: written };
      await this.#connect(client, place, check);
      if (!client.socket.recovered) this.#log.push({ origin: label, what: "recovered", value: false });
    },
  };

  /** A check makes its calls, and then waits until the calls of `meanwhile` have had their effects. */
  async #connect(client, place, check) {
    const number = check && ++lastCheck;
    client.socket.auth = { ...client.socket.auth, check: number };
    if (!check) return client.connect();
    const app = this.#system.apps[place];
    const others = this.#connected;
    await app.command("prepareCheck", { number, calls: check.calls, ban: check.ban });
    const accompany = async () => {
      await until(`the check of ${client.label}`, () => app.command("isCheckWaiting", { number }));
      await this.#actions.process(check.meanwhile);
      await Promise.all([this.#system.barrier.pass(others, false), delay(check.ms)]);
      await app.command("finishCheck", { number });
    };
    await Promise.all([client.connect(), accompany()]);
  }

  #untilReports(what, isDone) {
    return until(what, async () => {
      const reports = await this.#system.barrier.reports();
      this.#log.push(...reports.flatMap(({ log }) => log));
      return isDone(reports);
    });
  }

  async #ask(label, event, ...args) {
    const client = this.#clients.get(label);
    const answer = await client.ask(event, ...args);
    if (answer) this.#log.push({ origin: label, what: "ack", value: answer });
  }

  /**
   * Each action begins when the previous one has returned, without a barrier between them.
   * @param {Action[]} actions
   */
  async play(actions) {
    this.#log = [];
    for (const client of this.#clients.values()) client.packets = [];
    for (const action of actions) await this.#actions[action.kind](action);
    if (actions.some(({ calls }) => calls?.some(({ on }) => on === "emitter" || on === "job")))
      await this.#system.barrier.pass(this.#connected, true);
    return this.settle();
  }

  /**
   * An effect can have further effects, such as a `disconnect` handler that emits. So the barrier repeats until a
   * round changes nothing.
   * @returns {Promise<Observation>}
   */
  async settle() {
    const deadline = Date.now() + PATIENCE;
    while (!(await this.#isQuietRound()))
      if (Date.now() > deadline) throw new Error(`the system does not settle: ${this.#lastRound}`);
    const clients = [...this.#clients.values()];
    const labels = new Map(clients.map(({ id, label }) => [id, label]));
    const packets = Object.fromEntries(clients.map(({ label, packets }) => [label, packets]));
    const isSharing = (client) => clients.some((other) => other !== client && other.connection === client.connection);
    const sharing = clients.filter(isSharing).map(({ label }) => label);
    const polling = clients.filter(({ isPolling }) => isPolling).map(({ label }) => label);
    return mapValues(
      { packets, sockets: this.#sockets, sharing, polling, log: this.#log },
      (item) => labels.get(item) ?? item,
    );
  }

  async #isQuietRound() {
    const { barrier } = this.#system;
    await barrier.pass(this.#connected, false);
    const readState = async (client) => ({ client, state: (await client.ask("state"))?.[0] });
    const [states, reports] = await Promise.all([Promise.all(this.#connected.map(readState)), barrier.reports()]);
    this.#sockets = {};
    for (const { client, state } of states.filter(({ state }) => state))
      this.#sockets[client.label] = {
        ...state,
        place: reports.findIndex(({ sockets }) => sockets.includes(client.id)),
      };
    const entries = reports.flatMap(({ log }) => log);
    this.#log.push(...entries);
    const served = reports.flatMap(({ sockets }) => sockets).sort();
    const connected = this.#connected.map(({ id }) => id).sort();
    const acks = [...this.#clients.values()].map(({ acksSent }) => acksSent);
    const previous = this.#lastRound;
    this.#lastRound = JSON.stringify({ sockets: this.#sockets, served, connected, acks });
    const isIdle = entries.length === 0 && !reports.some(({ isBusy }) => isBusy);
    return isIdle && this.#lastRound === previous && String(served) === String(connected);
  }

  /** Leaves the system without sockets, for the next program. */
  async end() {
    this.abandon();
    await this.settle();
  }

  abandon() {
    for (const { socket } of this.#clients.values()) socket.disconnect();
  }
}
