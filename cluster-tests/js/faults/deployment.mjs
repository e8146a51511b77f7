// Runs the production guide on one machine: nodes, workers, HAProxy and nginx, with a proxy for each direction.

import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { Cluster, FLOTILLA, Process, path } from "../../../workers/test/lib/cluster.mjs";
import { portReserver } from "../../../workers/test/lib/ports.mjs";
import { NEWEST_RELEASE, programOf, unpackRelease } from "../../../workers/test/lib/releases.mjs";
import { Machine, buildShim } from "../comeback/machine.mjs";
import { portOf, startNetwork } from "../comeback/network.mjs";
import { HAPROXY, NGINX, haproxyConfig, nginxConfig, nodeConfig } from "../lib/manual-configs.mjs";
import { PATIENCE, until } from "../lib/until.mjs";
import { KEY, SECRET } from "../push/push.mjs";

const { LOG, RELEASED } = process.env;
const IS_RELEASED = RELEASED === "1";

/** On a very busy machine, Python's imports alone can outlast `PATIENCE`. */
export const LONG_PATIENCE = 3 * PATIENCE;

/** A paused node closes nothing, so only timeouts free its clients. Those of the manual take 45 s and more. */
export const PAUSE_TIMEOUTS = { pingInterval: "4s", pingTimeout: "6s", balancer: "12s", connectMs: 6000 };

/** Resolves to the body, or to `undefined` if the node does not respond. */
export async function ask(node, route) {
  try {
    return await (await fetch(`http://${node.addresses.admin}${route}`, { signal: AbortSignal.timeout(4000) })).text();
  } catch {
    return undefined;
  }
}

/** Resolves to an empty object if the node does not respond. */
export const statusOf = async (node) => JSON.parse((await ask(node, "/status")) ?? "{}");

export class Deployment {
  nodes = [];
  workers = [];
  /** The URL of each balancer, by its name. */
  balancers = {};
  /** The node of each letter. */
  roles = {};
  #cluster = new Cluster();
  #processes = [];
  #routes = [];
  #network;

  /** @param {import("./rows.mjs").Row} row @param {{after(end: () => unknown): void}} hooks */
  constructor({ setup, fault, hitsAll }, hooks) {
    this.setup = setup;
    this.hooks = hooks;
    this.directory = this.#cluster.directory;
    this.hasShortPings = fault.kind === "pause" && !hitsAll;
    this.isolationSeconds = setup.isUnscaled ? Number(/isolation_timeout = "(\d+)s"/.exec(nodeConfig())[1]) : 15;
    hooks.after(() => {
      for (const { child } of this.#processes) child.kill("SIGKILL");
      rmSync(this.directory, { recursive: true, force: true, maxRetries: 5 });
    });
  }

  /** @param {object} settings beyond those of the manual */
  async start(settings) {
    const reservePort = await portReserver(this.hooks);
    const reserve = async () => `127.0.0.1:${await reservePort()}`;
    await this.#plan(reserve);
    this.#network = await startNetwork(
      this.hooks,
      this.#routes.map(({ proxy, target }) => ({ proxy, target })),
    );
    await this.#startNodes(settings);
    await this.#startBalancers(reserve);
    await this.findRoles();
    this.#startWorkers();
  }

  async #plan(reserve) {
    for (let number = 1; number <= this.setup.roles.length; number += 1) {
      const addresses = {};
      for (const port of ["listen", "admin", "cluster", "push", "gateway"]) addresses[port] = await reserve();
      this.nodes.push({ id: `n${number}`, addresses });
    }
    for (const [at, language] of this.setup.languages.entries()) {
      this.workers.push({ id: `w${at + 1}`, language, role: this.setup.workers[at], address: await reserve() });
    }
    for (const from of [...this.nodes, ...this.workers]) {
      for (const to of this.nodes.filter((node) => node !== from)) {
        const target = from.language ? to.addresses.gateway : to.addresses.cluster;
        this.#routes.push({ from, to, target, proxy: await reserve() });
      }
    }
  }

  #routesOf(source) {
    return this.#routes.filter(({ from }) => from === source);
  }

  #keep(name, running) {
    this.#processes.push(Object.assign(running, { name }));
    return running;
  }

  #write(name, text) {
    const file = join(this.directory, name);
    writeFileSync(file, text);
    return file;
  }

  async #startNodes(settings) {
    const { setup } = this;
    const voters = this.nodes.slice(0, setup.roles.replace(/[XY]/g, "").length);
    const dropsCompatibility = setup.hasNoCompatibility || IS_RELEASED;
    const config = this.#write(
      "flotilla.toml",
      nodeConfig().replace(/^compatibility.*/m, dropsCompatibility ? "" : "$&"),
    );
    const shim = buildShim(this.directory);
    for (const node of this.nodes) {
      node.machine = new Machine(shim, join(this.directory, node.id), this.#routesOf(node));
      node.machine.skipRealSyncs();
      const all = {
        ...Object.fromEntries(Object.entries(node.addresses).map(([port, address]) => [`${port}.address`, address])),
        "node.name": node.id,
        data_dir: node.machine.dataDir,
        "cluster.seeds": voters.map(({ addresses }) => addresses.cluster),
        "cluster.bootstrap_expect": voters.length,
        "cluster.isolation_timeout": `${this.isolationSeconds}s`,
        "cluster.secret": this.#cluster.key,
        "admin.token": this.#cluster.key,
        "auth.secrets": SECRET,
        "gateway.keys": this.#cluster.key,
        "push.keys": KEY,
        "log.filter": LOG || "info,openraft=error,flotilla::disconnects=debug",
        ...(setup.hasPlacement && { "gateway.placement": "query:key" }),
        ...(this.hasShortPings && {
          "engine.ping_interval": PAUSE_TIMEOUTS.pingInterval,
          "engine.ping_timeout": PAUSE_TIMEOUTS.pingTimeout,
        }),
        ...settings,
      };
      node.args = ["--config", config, ...Object.entries(all).flatMap(([key, value]) => ["--set", `${key}=${value}`])];
    }
    for (const group of [voters, this.nodes.slice(voters.length)]) {
      for (const node of group) this.startNode(node);
      for (const node of group)
        await this.until(
          `a ready ${node.id}`,
          async () => (await statusOf(node)).ready,
          () => statusOf(node),
        );
    }
  }

  startNode(node) {
    const program = IS_RELEASED ? programOf(NEWEST_RELEASE) : FLOTILLA;
    node.process = this.#keep(node.id, new Process(program, node.args, node.machine.env));
  }

  async #startBalancers(reserve) {
    const scale = (config) => (this.hasShortPings ? config.replace(/\b[69]0s\b/g, PAUSE_TIMEOUTS.balancer) : config);
    const addresses = { haproxy: await reserve(), nginx: await reserve() };
    const haproxy = this.#write("haproxy.cfg", scale(haproxyConfig(this.setup.haproxy, this.nodes, addresses.haproxy)));
    const nginx = this.#write("nginx.conf", scale(nginxConfig(this.nodes, addresses.nginx, this.directory)));
    this.#keep("haproxy", new Process(HAPROXY, ["-db", "-f", haproxy]));
    this.#keep("nginx", new Process(NGINX, ["-e", "stderr", "-c", nginx]));
    for (const [name, address] of Object.entries(addresses)) {
      this.balancers[name] = `http://${address}`;
      await this.until(name, () =>
        fetch(this.balancers[name]).then(
          (response) => response.text().then(() => true),
          () => false,
        ),
      );
    }
  }

  #startWorkers() {
    if (this.workers.length === 0) return;
    const packages = IS_RELEASED ? unpackRelease(NEWEST_RELEASE, this.directory) : path("");
    for (const worker of this.workers) {
      const file = path(`../cluster-tests/js/faults/apps/worker.${worker.language === "node" ? "cjs" : "py"}`);
      const gateways = this.#routesOf(worker).map(({ proxy }) => ({ workersUrl: `ws://${proxy}` }));
      const env = {
        NODE_OPTIONS: `--require ${JSON.stringify(join(packages, "node/register.js"))}`,
        PYTHONPATH: join(packages, "python"),
        FLOTILLA_APPLICATION: "table",
        FLOTILLA_HANDOVER: this.setup.handover,
        FLOTILLA_WORKER_NAME: worker.id,
        PORT: portOf(worker.address),
      };
      this.#keep(worker.id, this.#cluster.spawn(file, gateways, env));
    }
  }

  /** Waits until all nodes are ready, report no problem, and agree on the leader. Resolves to one status. */
  untilHealthy() {
    let statuses;
    const probe = async () => {
      statuses = await Promise.all(this.nodes.map(statusOf));
      const isHealthy = ({ ready, problems, leader, members }) =>
        ready && problems.length === 0 && leader === statuses[0].leader && members.length === this.nodes.length;
      return statuses.every(isHealthy) && statuses[0];
    };
    return this.until("ready nodes without problems", probe, () =>
      statuses.map(({ node, ready, problems }) => ({ node, ready, problems })),
    );
  }

  /** Gives each node its letter, and lets each worker reach only the node of its role. */
  async findRoles() {
    const { members } = await this.untilHealthy();
    const sorted = ["leader", "voter", "learner"].flatMap((role) => members.filter((member) => member.role === role));
    for (const [at, { name }] of sorted.entries())
      this.roles[this.setup.roles[at]] = this.nodes.find(({ id }) => id === name);
    await this.block(({ from, to }) => from.language && to !== this.roles[from.role], "refused");
  }

  async untilWorkersAreLinked() {
    for (const { id, role } of this.workers) {
      await this.until(`a link of ${id}`, async () =>
        /^flotilla_workers 1$/m.test(await ask(this.roles[role], "/metrics")),
      );
    }
  }

  /** Replaces all rules of the firewall. @param {(route: {from: object, to: object}) => unknown} isBlocked @param {"dropped" | "refused"} [rule] */
  block(isBlocked, rule) {
    return this.#network.setBlocks(new Map(this.#routes.filter(isBlocked).map(({ proxy }) => [proxy, rule])));
  }

  unblock() {
    return this.block(() => false);
  }

  /** Fails if a process has ended without `mayEnd`, or has logged a panic or a traceback. */
  assertNoCrash() {
    for (const { name, child, output, mayEnd } of this.#processes) {
      const end = child.exitCode ?? child.signalCode;
      if (end !== null && !mayEnd) throw new Error(`${name} has ended with ${end}:\n${output.slice(-1500)}`);
      const [error] = /(^Traceback|panicked at).*\n( .*\n)*.*/m.exec(output) ?? [];
      if (error) throw new Error(`${name} has an uncaught error:\n${error}`);
    }
  }

  /** Waits for a condition, and fails at once if a process has crashed. */
  until(what, probe, state, patience = LONG_PATIENCE) {
    const check = async () => {
      this.assertNoCrash();
      return (await probe()) || delay(500);
    };
    return until(what, check, state, patience);
  }

  /** @param {string} directory */
  saveLogs(directory) {
    mkdirSync(directory, { recursive: true });
    for (const { name, output } of this.#processes)
      writeFileSync(join(directory, `${name}.log`), output, { flag: "a" });
  }
}
