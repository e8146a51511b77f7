// Probes the service in rounds, and records who has lacked what.
//
// In a round, each client sends an event that must get an ack and reach another client. Each client must hear an emit
// of each worker and of the backend. `fetchSockets()` must list all clients, and the webhook must report a join.

import { setTimeout as delay } from "node:timers/promises";
import { Backend, WEBHOOK_SECRET } from "../presence/backend.mjs";
import { call } from "../push/push.mjs";

/** @typedef {{at: number, lacks?: string[]}} Result `lacks` is missing while the round is open. */

export const INTERVAL = 2500;

/** The open needs of one round. */
class Needs {
  #open = new Map();
  #onEmpty;
  #isEmpty = new Promise((resolve) => (this.#onEmpty = resolve));

  add(need) {
    this.#open.set(need, "");
  }

  meet(need) {
    this.#open.delete(need);
    if (this.#open.size === 0) this.#onEmpty();
  }

  /** `attempt` resolves to what is wrong, if anything. */
  expect(need, attempt) {
    this.add(need);
    attempt
      .catch((error) => error.cause?.message ?? error.message)
      .then((wrong) => (wrong ? this.#open.set(need, ` (${wrong})`) : this.meet(need)));
  }

  async lacksAfter(patience) {
    await Promise.race([this.#isEmpty, delay(patience, undefined, { ref: false })]);
    return [...this.#open].map(([need, cause]) => need + cause);
  }
}

const hears = (client, text) => `${client} does not hear ${text}`;
const reports = (room) => `the webhook does not report the join of ${room}`;

export class Probes {
  /** The rounds and the disconnects, in the order of their starts. @type {Result[]} */
  results = [];
  /** @type {import("./clients.mjs").Client[]} */
  clients = [];
  /** Whether a node must accept push while that node leads. @type {(node: object, leader: object) => boolean} */
  canCommit = () => true;
  /** The node that is asked for the leader. */
  witness;
  #leader;
  #rounds = new Map();
  #number = 0;
  #timer;

  /** @param {import("./site.mjs").Site} deployment @param {number} patience for one round */
  constructor(deployment, patience) {
    this.deployment = deployment;
    this.patience = patience;
    deployment.hooks.after(() => this.stop());
  }

  /** Resolves to the nodes' settings for the webhook. */
  async startBackend() {
    const backend = new Backend();
    backend.onEvent = ({ args: [room, ...args] }, response) =>
      response.end(
        JSON.stringify({ calls: [{ emit: { to: { rooms: [room] }, event: "note", args } }], ack: ["webhook"] }),
      );
    backend.before = (_response, data) => {
      for (const { type, room } of Array.isArray(data) ? data : []) {
        if (type === "joined") this.#rounds.get(Number(room.split(":")[1]))?.meet(reports(room));
      }
    };
    const { url } = await backend.start(this.deployment.hooks);
    return {
      "webhook.url": url,
      "webhook.secrets": WEBHOOK_SECRET,
      "presence.rooms": "seat:*",
      "presence.notify": "webhook",
      // No member leaves while the states are compared.
      "presence.grace": "10m",
      ...(!this.deployment.setup.workers && { apps: "push", "webhook.events": "say" }),
    };
  }

  /** Begins the rounds, or adds clients to them. @param {import("./clients.mjs").Client[]} clients */
  add(clients) {
    for (const { name, socket } of clients) {
      socket.on("note", (number, text) => this.#rounds.get(number)?.meet(hears(name, text)));
      socket.on("disconnect", (reason) =>
        this.results.push({ at: Date.now(), lacks: [`${name} is disconnected (${reason})`], isDisconnect: true }),
      );
    }
    this.clients.push(...clients);
    this.#timer ??= setInterval(() => this.probe(), INTERVAL);
  }

  stop() {
    this.#timer = clearInterval(this.#timer);
    for (const client of this.clients.splice(0)) {
      client.socket.off("disconnect");
      client.close();
    }
  }

  /** Runs one round. Resolves to whether all needs were met. */
  async probe() {
    const number = (this.#number += 1);
    const needs = new Needs();
    const result = { at: Date.now() };
    this.results.push(result);
    this.#rounds.set(number, needs);
    const online = this.clients.filter(({ socket }) => socket.connected);
    for (const client of this.clients) {
      if (!online.includes(client)) needs.add(`${client.name} is not connected (${client.problem})`);
    }
    this.#probeClients(needs, number, online);
    this.#probeWorkers(needs, number, online);
    this.#probeBackend(needs, number, online);
    result.lacks = await needs.lacksAfter(this.patience);
    this.#rounds.delete(number);
    return result.lacks.length === 0;
  }

  #probeClients(needs, number, online) {
    // A key that is the name of a worker belongs to that worker. Any other key must have a single worker.
    const owners = new Map(this.deployment.workers.map(({ process }) => [process.name, process.name]));
    for (const [at, { name, socket, key }] of online.entries()) {
      const receiver = online[(at + number) % online.length].name;
      const text = `the event of ${name}`;
      needs.add(hears(receiver, text));
      const checkWorker = (worker) => {
        if (!key) return undefined;
        if (!owners.has(key)) owners.set(key, worker);
        return owners.get(key) !== worker && `${worker} has responded in place of ${owners.get(key)}`;
      };
      needs.expect(
        `${name} gets no ack`,
        socket.timeout(this.patience).emitWithAck("say", receiver, number, text).then(checkWorker),
      );
    }
  }

  #probeWorkers(needs, number, online) {
    const ids = online.map(({ name, socket }) => [name, socket.id]);
    for (const { process, url, language } of this.deployment.workers) {
      const id = process.name;
      for (const { name } of online) needs.add(hears(name, `the emit of ${id}`));
      const request = async () => {
        const response = await fetch(`${url}/${number}`, { signal: AbortSignal.timeout(this.patience) });
        // python-socketio cannot list the sockets of a cluster.
        const { sockets } = await response.json();
        const missing = language === "node" ? ids.filter(([, id]) => !sockets.includes(id)) : [];
        return missing.length > 0 && `it lacks ${missing.map(([name]) => name).join(", ")}`;
      };
      needs.expect(`${language === "node" ? "fetchSockets()" : "the emit"} fails in ${id}`, request());
    }
  }

  #probeBackend(needs, number, online) {
    const { nodes, roles } = this.deployment;
    (this.witness ?? roles.L).status().then(({ leader }) => (this.#leader = nodes.find(({ id }) => id === leader)));
    const able = nodes.filter((node) => this.canCommit(node, this.#leader ?? roles.L));
    const push = (node, name, body) => {
      const attempt = call(node, name, body).then(
        ({ status, error }) => status !== 200 && `${status} ${JSON.stringify(error)}`,
      );
      needs.expect(`${node.id} does not accept the push call ${name}`, attempt);
    };
    const sender = able[number % able.length];
    if (!sender || online.length === 0) return needs.add("push has no node that can commit, or no client");
    for (const node of able) {
      // One emit to all clients is enough, and each one costs a poll.
      const to = node === sender ? { everyone: true } : { rooms: ["nobody"] };
      push(node, "emit", { to, event: "note", args: [number, `the push at ${node.id}`] });
    }
    for (const { name } of online) needs.add(hears(name, `the push at ${sender.id}`));
    needs.add(reports(`seat:${number}`));
    push(sender, "join", { to: { rooms: [online[number % online.length].name] }, rooms: [`seat:${number}`] });
  }

  /** One line for each lack from the time `since` on, with all who had it. @param {number} since */
  describe(since) {
    const subjects = new Map();
    for (const lack of this.results.flatMap(({ at, lacks = [] }) => (at >= since ? lacks : []))) {
      const [, subject, what] = /^((?:the )?\S+) (.*)/s.exec(lack.replace(/the event of \S+/, "another client"));
      subjects.set(what, new Set(subjects.get(what)).add(subject));
    }
    return [...subjects].map(([what, names]) => `${[...names].join(", ")}: ${what}`);
  }

  /**
   * The last failure from the time `since` on, and the good rounds after it.
   * @param {number} since @returns {{failure?: Result, good: Result[]}}
   */
  streak(since) {
    const results = this.results.filter(({ at }) => at >= since);
    const last = results.findLastIndex(({ lacks }) => lacks?.length > 0);
    const later = results.slice(last + 1);
    const open = later.findIndex(({ lacks }) => !lacks);
    return { failure: results[last], good: open < 0 ? later : later.slice(0, open) };
  }
}
