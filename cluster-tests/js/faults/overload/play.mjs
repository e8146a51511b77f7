// Plays the load of a row, and what happens in its middle, on nodes or on official servers.

import { dirname, join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { FLOTILLA, untilWorkers } from "../../../../workers/test/lib/cluster.mjs";
import { anonymousKiB } from "../../../../workers/test/lib/usage.mjs";
import { Deployment } from "../../../../workers/test/lib/deployment.mjs";
import { PATIENCE, within } from "../../lib/until.mjs";
import { WEBHOOK_SECRET } from "../../presence/backend.mjs";
import { scrape } from "../blame.mjs";
import { IS_TIMED, appOf, planProduction, untilHealthy } from "../site.mjs";
import { WORKER_TIMEOUT, isOpen, rateOf, withoutCrashReports } from "./checks.mjs";
import { Crowd } from "./crowd.mjs";
import { LOADS } from "./loads.mjs";
import { hasWorkers } from "./rows.mjs";

const CLIENTS = 30;

/** The time between two looks at the status, the metrics and the memory. */
export const LOOK_INTERVAL = 2000;

/**
 * No node fails in these rows. A starved machine must not cost the quorum, because that loses acks. The lease and the
 * elections are still shorter than the load, so a node that the load blocks fails the row.
 */
const STEADY_QUORUM = {
  "cluster.lease": "20s",
  "raft.propose_timeout": "30s",
  "raft.election_timeout_min": "4s",
  "raft.election_timeout_max": "8s",
};

/** A collapse can keep the handlers busy for ever. */
const LONGEST_PLAY = 300_000;

/** Each function gets the process that handles the first client, which is the one that floods. */
const MIDDLES = {
  nothing() {},

  async deployment(play) {
    for (const old of [...play.workers]) {
      await play.startWorker();
      await play.disrupt(old, "SIGTERM", () => old.stop("SIGTERM"));
    }
  },

  kill: (play, worker) => play.restart(worker, "SIGKILL"),

  /** The official server is its own node. */
  async restart(play, handler) {
    const isLinked = hasWorkers(play.choices) && !play.isOfficial;
    await play.restart(isLinked ? await play.nodeOf(handler) : (play.nodes[0] ?? handler), "SIGTERM");
  },

  async hang(play, worker) {
    const node = play.isOfficial ? undefined : await play.nodeOf(worker);
    await play.disrupt(worker, "hang", () => {
      play.write(`${worker.process.name}.hangs`, "");
      return node
        ? play.until("the loss of the worker", () => /worker is lost/.test(node.output))
        : delay(WORKER_TIMEOUT);
    });
    await play.restart(worker, "SIGKILL");
  },
};

/** Has the fields of a `Record` of checks.mjs. */
export class Play extends Deployment {
  disruptions = [];
  looks = [];
  memory = {};
  /** The official servers that listen. */
  #listening = new Set();
  #packages;

  /** @param {import("./rows.mjs").Choices} choices @param {boolean} isOfficial */
  constructor(hooks, choices, isOfficial) {
    super(hooks);
    this.choices = choices;
    this.isOfficial = isOfficial;
    this.crowd = new Crowd(LOADS[choices.load], () => (isOfficial ? [...this.#listening] : this.running));
    this.jobs = this.crowd.jobs;
    hooks.after(() => this.crowd.close());
  }

  get #handlers() {
    return this.choices.handlers === "rust" ? this.nodes : this.workers;
  }

  async start() {
    if (!this.isOfficial) await this.#startNodes();
    if (hasWorkers(this.choices)) await Promise.all([this.startWorker(), this.startWorker()]);
    if (hasWorkers(this.choices) && !this.isOfficial) await this.#untilWorkersAreSpread();
    // The official servers get equal shares. In a wave of connects, those of workers can differ by a few clients.
    while (this.crowd.clients.length < CLIENTS) {
      this.crowd.open(0);
      await this.until("a connected client", () => this.crowd.clients.at(-1).socket.connected);
    }
    await this.#untilServed();
  }

  async #startNodes() {
    const { handlers, work, placement } = this.choices;
    const backend = handlers === "webhook" && (await this.startWorker());
    this.#packages = await planProduction(this, 3, {
      "namespaces./.recovery.max_age": "2m",
      ...(!IS_TIMED && STEADY_QUORUM),
      // The rows share one disk.
      "raft.durability": "os",
      ...(placement === "placed" && { "gateway.placement": "query:key" }),
      ...(handlers === "rust" && { apps: "[]" }),
      ...(backend && {
        apps: "push",
        "webhook.url": backend.url,
        "webhook.secrets": WEBHOOK_SECRET,
        "webhook.events": "work",
        // As the runbook advises. A blocked Node.js accepts further connections only after `webhook.timeout`.
        ...(work === "computes" && { "webhook.max_requests": 2 }),
      }),
    });
    for (const node of handlers === "rust" ? this.nodes : []) {
      node.program = join(dirname(FLOTILLA), "programs");
      node.env = { FORM: "overload", WORK: work };
      node.on("start", (running) => this.crowd.watch(running));
    }
    await this.startNodes();
    await untilHealthy(this);
  }

  /** Of two workers at one node, one soon moves. The clients must not come in that moment. */
  async #untilWorkersAreSpread() {
    const [one, other] = this.workers;
    await this.until("workers at two nodes", async () => (await this.nodeOf(one)) !== (await this.nodeOf(other)));
    await untilWorkers(this.nodes, 2);
  }

  async startWorker() {
    const { handlers, work, handover } = this.choices;
    const file = appOf(["node", "webhook"].includes(handlers) ? "overload.cjs" : "overload.py");
    const env = { HANDLERS: handlers, WORK: work, FLOTILLA_HANDOVER: handover };
    const worker = await this.addWorker(file, { env, packages: this.#packages });
    this.crowd.watch(worker.process);
    worker.on("start", (running) => this.crowd.watch(running));
    await this.#untilStarted(worker);
    return worker;
  }

  async #untilStarted(service) {
    if (this.nodes.includes(service)) return this.untilReady(service);
    if (this.nodes.length > 0) return this.nodeOf(service);
    await this.untilListening(service.url);
    this.#listening.add(service);
  }

  async disrupt(service, cause, act) {
    const disruption = { server: service.id, process: service.process.name, cause, at: Date.now(), over: Infinity };
    this.disruptions.push(disruption);
    this.#listening.delete(service);
    await act();
    disruption.over = Date.now();
  }

  async restart(service, signal) {
    await this.disrupt(service, signal, () => service.stop(signal));
    service.start();
    await this.#untilStarted(service);
  }

  /** Each client must get an ack for a new event. */
  async #untilServed() {
    const { crowd } = this;
    const offline = () => crowd.clients.filter(({ socket }) => !socket.connected).map(({ login }) => login.connections);
    await this.until("all clients to be connected", () => offline().length === 0, offline);
    await within("an ack for each client", Promise.all(crowd.clients.map((_, turn) => crowd.send(turn, 0))));
  }

  /** At the best load, each process always has an event, and none waits for long. */
  async measureBestRate() {
    const { crowd, choices } = this;
    const began = Date.now();
    // The webhook gets the events of one client one at a time.
    const senders = choices.handlers === "webhook" && choices.load === "flood" ? 1 : 10;
    const keepSending = async (_, turn) => {
      while (Date.now() - began < 4000) await within("an ack at the best load", crowd.send(turn));
    };
    await Promise.all(Array.from({ length: senders }, keepSending));
    this.bestRate = rateOf(this.jobs.filter(({ ms }) => ms > 0).flatMap(({ runs }) => runs));
  }

  async overload() {
    const { crowd, choices } = this;
    const name = this.jobs.find(({ runs }) => runs.length > 0).runs[0].process;
    const handler = this.#handlers.find(({ process }) => process.name === name);
    this.began = Date.now();
    this.#look();
    // Clients go on sending light events, so that a connection that is not served loses something.
    const timers = [setInterval(() => this.#look(), LOOK_INTERVAL), this.#sendLightEvents()];
    await Promise.all([
      crowd.load.run(crowd, this.#handlers.length / crowd.load.ms).then(() => (this.loadEnded = Date.now())),
      delay(choices.load === "double" ? 30_000 : 10_000).then(() => MIDDLES[choices.middle](this, handler)),
    ]);
    await this.#untilSettled(({ ms }) => ms > 0);
    timers.forEach(clearInterval);
    await this.#untilSettled(() => true);
  }

  #sendLightEvents() {
    let turn = 0;
    return setInterval(() => this.crowd.send(turn++, 0), 500);
  }

  /** Gives up when nothing moves any more. The checks then say what is missing. */
  async #untilSettled(selects) {
    const silence = IS_TIMED ? PATIENCE : this.patience;
    const isStuck = () => Date.now() > Math.min(this.crowd.lastProgress + silence, this.began + LONGEST_PLAY);
    while (this.jobs.some((job) => selects(job) && isOpen(job, this)) && !isStuck()) await delay(500);
  }

  async #look() {
    for (const { process, isRunning } of this.services) {
      if (!isRunning) continue;
      this.assertNoCrash();
      const now = anonymousKiB(process) / 1024;
      // A later process is still loading its code at its first look.
      if (this.looks.length === 0) this.memory[process.name] = { start: now, growth: 0 };
      const memory = this.memory[process.name];
      if (memory) memory.growth = Math.max(memory.growth, now - memory.start);
    }
    const look = { at: Date.now() };
    this.looks.push(look);
    if (this.isOfficial) return;
    const before = performance.eventLoopUtilization();
    [look.status, look.series] = await Promise.all([this.running.at(-1).status(), scrape(this.nodes)]);
    const terms = [...look.series].flatMap(([name, value]) => (name.startsWith("flotilla_raft_term{") ? value : []));
    if (!IS_TIMED && terms.length > 0) look.term = Math.max(...terms);
    // Sending a flood can block this process until its own request has timed out. That says nothing about the node.
    const { active, utilization } = performance.eventLoopUtilization(before);
    if (!look.status.problems && active > LOOK_INTERVAL && utilization > 0.9) look.status = undefined;
  }

  /** After the load, nothing may remain of it. */
  async untilHealed() {
    await this.#untilServed();
    await untilHealthy(this);
    const warnings = async () => withoutCrashReports((await this.nodes[0].status()).warnings, this);
    const haveEnded = async () => (await warnings())?.length === 0;
    // If the late acks come in one burst, their event looks rare. Its warning then lasts until a later ack is in time.
    const timer = this.#sendLightEvents();
    await this.until("the end of the warnings", haveEnded, warnings).finally(() => clearInterval(timer));
    this.assertNoError();
  }
}
