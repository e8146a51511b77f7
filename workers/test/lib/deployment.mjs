// What an operator runs: nodes, workers and balancers. Each keeps its addresses when it is stopped and started again.

import { randomBytes } from "node:crypto";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { FLOTILLA, NodeProcess, Process, interpreterOf, metricOf, path } from "./cluster.mjs";
import { addressReserver } from "./ports.mjs";
import { Service } from "./service.mjs";
import { Machine, buildShim } from "./machine.mjs";
import { HAPROXY, NGINX, haproxyConfig, nginxConfig, nodeConfig } from "./manual-configs.mjs";
import { Network, portOf } from "./routes.mjs";
import { PATIENCE, until } from "./until.mjs";

/** One wait of a deployment can span faults, elections and restarts. */
export const LONG_PATIENCE = 3 * PATIENCE;

/** Each start reads `program`, `config`, `settings` and `env`. A setting that is `undefined` is left out. */
class Node extends Service {
  program = FLOTILLA;
  config;
  settings = {};
  env = {};

  constructor(id, addresses, patience) {
    super(id, () => this.#spawn(), patience);
    this.addresses = addresses;
    this.url = `http://${addresses.listen}`;
    this.workersUrl = `ws://${addresses.gateway}`;
  }

  #spawn() {
    const env = { ...this.env, ...this.machine?.env };
    return new NodeProcess(this.program, this.settings, { config: this.config, env });
  }

  /** Resolves to the body, or to `undefined` if the admin port does not respond. */
  get(route) {
    return fetch(`http://${this.addresses.admin}${route}`, { signal: AbortSignal.timeout(4000) })
      .then((response) => response.text())
      .catch(() => undefined);
  }

  /** Resolves to an empty object if the node does not respond. */
  async status() {
    return JSON.parse((await this.get("/status")) ?? "{}");
  }

  metric(name) {
    return metricOf(this, name);
  }
}

export class Deployment {
  directory = mkdtempSync(join(tmpdir(), "flotilla-deployment-"));
  key = randomBytes(24).toString("hex");
  nodes = [];
  workers = [];
  /** The nodes, the workers and all other programs. */
  services = [];
  /** The URL of each balancer, by its name. */
  balancers = {};

  /** @param {{after(end: () => unknown): void}} hooks ends all processes @param {number} patience for each wait */
  constructor(hooks, patience = LONG_PATIENCE) {
    this.hooks = hooks;
    this.patience = patience;
    this.reserve = addressReserver(hooks);
    this.network = new Network(hooks);
    hooks.after(() => {
      for (const service of this.services) service.end();
      rmSync(this.directory, { recursive: true, force: true, maxRetries: 5 });
    });
  }

  /** Returns the path of the new file. */
  write(name, text) {
    writeFileSync(join(this.directory, name), text);
    return join(this.directory, name);
  }

  /** Prepares nodes for `startNodes`. They have the default timeouts. */
  async planNodes(count, settings, voters = count) {
    while (this.nodes.length < count) {
      const addresses = {};
      for (const port of ["listen", "admin", "cluster", "push", "gateway"]) addresses[port] = await this.reserve();
      this.nodes.push(new Node(`n${this.nodes.length + 1}`, addresses, this.patience));
    }
    this.services.push(...this.nodes);
    this.voters = this.nodes.slice(0, voters);
    for (const node of this.nodes) {
      node.settings = {
        "node.name": node.id,
        data_dir: join(this.directory, node.id),
        "cluster.seeds": this.voters.map(({ addresses }) => addresses.cluster),
        "cluster.bootstrap_expect": voters,
        "gateway.keys": this.key,
        "push.keys": this.key,
        ...settings,
        ...(process.env.LOG && { "log.filter": process.env.LOG }),
        ...Object.fromEntries(Object.entries(node.addresses).map(([port, address]) => [`${port}.address`, address])),
      };
    }
  }

  /** Puts the file and the secrets of a hand-written set-up for production below the nodes' settings. */
  useProductionConfig() {
    const config = this.write("flotilla.toml", nodeConfig());
    for (const node of this.nodes) {
      node.config = config;
      for (const secret of ["cluster.secret", "admin.token", "auth.secrets"]) node.settings[secret] ??= this.key;
    }
  }

  /** Gives each node a `machine`, and a route of the `network` to each other node. */
  async useMachines() {
    const shim = buildShim(this.directory);
    for (const from of this.nodes) {
      const routes = await Promise.all(
        this.without(from).map((to) => this.network.addRoute(from, to, to.addresses.cluster)),
      );
      from.machine = new Machine(shim, from.settings.data_dir, routes);
    }
  }

  async startNodes() {
    for (const group of [this.voters, this.nodes.slice(this.voters.length)]) {
      for (const node of group) node.start();
      for (const node of group) await this.untilReady(node);
    }
  }

  /** Starts a stopped node again, and waits until it is ready. */
  async resume(node) {
    node.start();
    await this.untilReady(node);
  }

  /** The nodes that nobody has stopped. */
  get running() {
    return this.nodes.filter(({ isRunning }) => isRunning);
  }

  without(node) {
    return this.nodes.filter((other) => other !== node);
  }

  /** Starts any program. @param {(name: string) => Process} spawn */
  run(id, spawn) {
    const service = new Service(id, spawn, this.patience);
    this.services.push(service);
    service.start();
    return service;
  }

  /**
   * Starts an application, which finds its own port in `PORT`. Without nodes, it runs on the official server.
   * @param {string | ((port: number) => string[])} program a file in JavaScript or Python, or a command
   * @param {{nodes?: {workersUrl: string}[], env?: object, packages?: string}} options `packages` is a folder like `workers/`
   */
  async addWorker(program, { nodes = this.nodes, env, packages = path("") } = {}) {
    const address = await this.reserve();
    const [command, ...args] =
      typeof program === "string" ? [interpreterOf(program), program] : program(portOf(address));
    const link = nodes.length > 0 && {
      NODE_OPTIONS: `--require ${JSON.stringify(join(packages, "node/register.js"))}`,
      PYTHONPATH: join(packages, "python"),
      FLOTILLA_URL: nodes.map(({ workersUrl }) => workersUrl).join(),
      FLOTILLA_KEY: this.key,
    };
    const worker = this.run(`w${this.workers.length + 1}`, (name) => {
      const own = { NODE_PATH: path("node_modules"), PORT: portOf(address), FLOTILLA_WORKER_NAME: name };
      return new Process(command, args, { ...own, ...link, ...env }, { cwd: this.directory });
    });
    worker.url = `http://${address}`;
    this.workers.push(worker);
    return worker;
  }

  /** @param {"nginx" | "production" | "tcp" | "http"} variant the last three are HAProxy @param {(config: string) => string} edit */
  async startBalancer(variant, edit = (config) => config) {
    const address = await this.reserve();
    const [name, command, flags, config] =
      variant === "nginx"
        ? ["nginx", NGINX, ["-e", "stderr", "-c"], nginxConfig(this.nodes, address, this.directory)]
        : ["haproxy", HAPROXY, ["-db", "-f"], haproxyConfig(variant, this.nodes, address)];
    this.run(name, () => new Process(command, [...flags, this.write(`${name}.conf`, edit(config))]));
    this.balancers[name] = `http://${address}`;
    await this.untilListening(this.balancers[name]);
  }

  /** Waits for a condition, and fails at once if a process has crashed. */
  until(what, probe, state, patience = this.patience) {
    const check = async () => {
      this.assertNoCrash();
      // Frequent probes would slow down the clients in this process.
      return (await probe()) || delay(200);
    };
    return until(what, check, state, patience);
  }

  untilListening(url) {
    return this.until(url, () => fetch(url, { method: "HEAD" }).catch(() => false));
  }

  /** Waits until the node is ready, and knows all voters. */
  untilReady(node) {
    const isReady = ({ ready, members }) =>
      ready && members.filter(({ role }) => role !== "learner").length >= this.voters.length;
    return this.until(
      `a ready ${node.id}`,
      async () => isReady(await node.status()),
      () => node.status(),
    );
  }

  /** Resolves to the running node whose name `read` finds in a status. */
  #findNode(what, read, state) {
    const probe = async () => {
      const name = read(await this.running[0].status());
      return this.running.find(({ id }) => id === name);
    };
    return this.until(what, probe, state);
  }

  leader() {
    return this.#findNode("a leader", ({ leader }) => leader);
  }

  /** Waits until the worker has a link, and resolves to the node of that link. */
  nodeOf(worker) {
    const read = ({ workers }) => workers?.find(({ name }) => name === worker.process.name)?.node;
    return this.#findNode(`a link of ${worker.id}`, read, () => worker.output);
  }

  /** Every process so far. */
  get processes() {
    return this.services.flatMap(({ processes }) => processes);
  }

  crashes() {
    return this.services.flatMap((service) => service.crashes());
  }

  assertNoCrash() {
    const crashes = this.crashes();
    if (crashes.length > 0) throw new Error(crashes.join("\n"));
  }

  /** Python's tracebacks and Rust's panics, which end no process. */
  uncaughtErrors() {
    return this.processes.flatMap(({ name, output }) =>
      [...new Set(output.match(/(^Traceback|panicked at).*\n( .*\n)*.*/gm))].map((text) => ({ who: name, text })),
    );
  }

  assertNoError() {
    this.assertNoCrash();
    const [error] = this.uncaughtErrors();
    if (error) throw new Error(`${error.who} has an uncaught error:\n${error.text}`);
  }

  saveLogs(directory) {
    mkdirSync(directory, { recursive: true });
    for (const { name, output } of this.processes) writeFileSync(join(directory, `${name}.log`), output);
  }
}
