// What an operator runs: three nodes, a balancer and workers. Each process can be stopped and started again.

import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { Cluster, FLOTILLA, Process, path } from "../../../workers/test/lib/cluster.mjs";
import { startBalancer } from "../lib/haproxy.mjs";
import { openLine } from "../lib/line.mjs";
import { PATIENCE, until } from "../lib/until.mjs";
import { KEY } from "../push/push.mjs";

/** `max_age` of the recovery. It exceeds the longest fault together with the clients' longest delay. */
export const MAX_AGE = 25_000;

/** On a very busy machine, Python's imports alone can outlast `PATIENCE`. */
export const START_PATIENCE = 3 * PATIENCE;

const here = (file) => path(`../cluster-tests/js/comeback/${file}`);

/** One program in its successive processes. */
class Service {
  processes = [];
  #signalled = new Set();

  /** `spawn` gets a name that no earlier process had. */
  constructor(id, spawn) {
    Object.assign(this, { id, spawn });
  }

  get process() {
    return this.processes.at(-1);
  }

  start() {
    const name = `${this.id}-${this.processes.length + 1}`;
    this.processes.push(Object.assign(this.spawn(name), { name }));
  }

  stop(signal) {
    this.#signalled.add(this.process);
    return this.process?.stop(signal);
  }

  /** Describes each process that has ended by itself or with an error, or has printed an uncaught one. */
  crashes() {
    return this.processes.flatMap((running) => {
      const { exitCode, signalCode } = running.child;
      const hasCrashed = exitCode > 0 || ((exitCode ?? signalCode) !== null && !this.#signalled.has(running));
      const error = running.output.search(/^Traceback|panicked at/m);
      if (error >= 0) return `${running.name} has an uncaught error:\n${running.output.slice(error, error + 3000)}`;
      return hasCrashed ? `${running.name} has crashed with ${exitCode ?? signalCode}:\n${running.output.slice(-1500)}` : [];
    });
  }
}

class Node extends Service {
  constructor(id, addresses, settings) {
    const args = Object.entries(settings).flatMap(([key, value]) => ["--set", `${key}=${value}`]);
    super(id, () => new Process(FLOTILLA, args));
    Object.assign(this, { addresses, url: `http://${addresses.listen}`, workersUrl: `ws://${addresses.gateway}` });
  }

  status() {
    return fetch(`http://${this.addresses.admin}/status`).then((response) => response.json()).catch(() => ({}));
  }

  isLinkedTo(worker) {
    const lines = this.process.output.split("\n").filter((line) => line.includes(`worker="${worker.process.name}"`));
    return /has connected/.test(lines.findLast((line) => /worker (has connected|has left|is lost)/.test(line)));
  }
}

/**
 * Returns a function that reserves a free port until the end of the test, so that a node gets it back at a restart.
 * An outgoing connection holds the port: the system then gives it to nobody else, but a node can listen on it.
 */
async function portReserver(t) {
  const server = createServer((socket) => socket.on("error", () => {})).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  return async () => {
    const holder = connect({ host: "127.0.0.1", port: server.address().port, localAddress: "127.0.0.1" });
    t.after(() => holder.destroy());
    await once(holder, "connect");
    return `127.0.0.1:${holder.localPort}`;
  };
}

export class Site {
  #cluster = new Cluster();
  nodes = this.#cluster.nodes;
  workers = [];
  #services = [];

  /** `Cluster.start` is not used, because it sets long timeouts. */
  async start(t, { application, workers = 0, hasRecovery, settings }, balancerMode) {
    const reserve = await portReserver(t);
    const all = [{}, {}, {}];
    for (const addresses of all) {
      for (const port of ["listen", "admin", "cluster", "push", "gateway"]) addresses[port] = await reserve();
    }
    for (const [at, addresses] of all.entries()) {
      const id = `n${at + 1}`;
      const node = new Node(id, addresses, {
        ...Object.fromEntries(Object.entries(addresses).map(([port, address]) => [`${port}.address`, address])),
        "node.name": id,
        data_dir: join(this.#cluster.directory, id),
        "cluster.seeds": all.map(({ cluster }) => cluster),
        "cluster.bootstrap_expect": all.length,
        "gateway.keys": this.#cluster.key,
        "push.keys": KEY,
        "log.filter": "info,openraft=error,flotilla::disconnects=debug",
        ...(hasRecovery && { "namespaces./.recovery.max_age": `${MAX_AGE}ms` }),
        apps: application ? "gateway" : "push",
        ...settings,
      });
      this.nodes.push(this.#run(node));
    }
    const register = `--require ${JSON.stringify(path("node/register.js"))}`;
    for (let number = 1; number <= workers; number++) {
      const env = (name) => ({ FLOTILLA_WORKER_NAME: name, NODE_OPTIONS: register, ...(hasRecovery && { MAX_AGE }) });
      this.workers.push(this.run(`w${number}`, `apps/${application}`, env));
    }
    await this.untilWhole();
    const balancer = await startBalancer(balancerMode, this.nodes, this.#cluster.directory, "check");
    t.after(() => balancer.stop());
    this.balancerUrl = balancer.url;
    /** The users' way to the balancer. */
    this.line = await openLine(t, balancer);
  }

  /** Starts a program of this folder. `env` gets the name of the process. */
  run(id, file, env) {
    return this.#run(new Service(id, (name) => this.#cluster.spawn(here(file), this.nodes, env(name))));
  }

  #run(service) {
    this.#services.push(service);
    service.start();
    return service;
  }

  crashes() {
    return this.#services.flatMap((service) => service.crashes());
  }

  #until(what, probe, state) {
    const check = async () => {
      if (this.crashes().length > 0) throw new Error(`a process has failed before ${what}`);
      // Frequent probes would slow down the clients in this process.
      return (await probe()) || delay(100);
    };
    return until(what, check, state, START_PATIENCE);
  }

  /** Waits until all nodes are ready and vote, and all workers are linked. */
  async untilWhole() {
    const votes = ({ role }) => role !== "learner";
    for (const node of this.nodes) {
      const isWhole = ({ ready, members, feature_level: level }) => ready && level >= 3 && members.filter(votes).length === 3;
      await this.#until(`a ready ${node.id}`, async () => isWhole(await node.status()), () => node.status());
    }
    for (const worker of this.workers) await this.nodeOf(worker);
  }

  nodeOf(worker) {
    const find = () => this.nodes.find((node) => node.isLinkedTo(worker));
    return this.#until(`a link of ${worker.id}`, find, () => worker.process.output);
  }

  /** Resolves to the nodes, with the leader first. */
  async byRole() {
    const leader = async () => (await this.nodes[0].status()).members?.find(({ role }) => role === "leader");
    const { name } = await this.#until("a leader", leader);
    return this.nodes.toSorted((a, b) => (b.id === name) - (a.id === name));
  }

  saveLogs(directory) {
    mkdirSync(directory, { recursive: true });
    for (const { name, output } of this.#services.flatMap(({ processes }) => processes)) {
      writeFileSync(join(directory, `${name}.log`), output);
    }
  }

  async stop() {
    await Promise.all(this.#services.map((service) => service.stop("SIGKILL")));
    await this.#cluster.stop();
  }
}
