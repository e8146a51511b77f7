// Starts nodes and workers as processes on free ports, for the tests and the example.

import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { existsSync, mkdtempSync, readFileSync, rmSync, statSync } from "node:fs";
import { get } from "node:http";
import { devNull, tmpdir } from "node:os";
import { join } from "node:path";
import { text as readText } from "node:stream/consumers";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { addressReserver } from "./ports.mjs";
import { trackStart } from "./starts.mjs";
import { until, within } from "./until.mjs";
import { anonymousKiB } from "./usage.mjs";

export { until, within };

/** The absolute form of a path below `workers/`. */
export const path = (relative) => fileURLToPath(new URL(`../../${relative}`, import.meta.url));

/** The program of `cargo build` or that of `make cluster`, whichever is newer. */
function newestBuild() {
  const debug = path("../target/debug/flotilla");
  const quick = path("../target/quick/flotilla");
  const builtAt = (file) => statSync(file, { throwIfNoEntry: false })?.mtimeMs ?? 0;
  return builtAt(quick) > builtAt(debug) ? quick : debug;
}

export const FLOTILLA = process.env.FLOTILLA_BIN ?? newestBuild();
// These processes reach no registry, and Node.js parses the certificates for one at each start.
// Python must cache its bytecode: our package and the launchers are installed without it.
const NOT_INHERITED = /^(FLOTILLA_|NODE_EXTRA_CA_CERTS$|PYTHONDONTWRITEBYTECODE$)/;
const ENVIRONMENT = Object.fromEntries(Object.entries(process.env).filter(([name]) => !NOT_INHERITED.test(name)));
export const PYTHON = path(".venv/bin/python");
const ANY_PORT = "127.0.0.1:0";
const SHOWN_CHARS = 2000;

/** The long times keep a busy machine from looking like a failure. */
export const PATIENT = {
  "cluster.lease": "20s",
  "gateway.worker_timeout": "2m",
  "gateway.no_worker_timeout": "30s",
  "raft.durability": "memory",
  "raft.propose_timeout": "30s",
  "raft.election_timeout_min": "1s",
  "raft.election_timeout_max": "2s",
};

/** The node serves the namespace of the admin UI itself, so it lets a handshake pass while no worker can check it. */
export const PASSES_HANDSHAKES = { apps: "gateway,admin", "admin_ui.password": randomBytes(24).toString("hex") };

const SETTINGS = {
  apps: "gateway",
  "listen.address": ANY_PORT,
  "admin.address": ANY_PORT,
  "gateway.address": ANY_PORT,
  // A written value wins, so an application can have another path at its own port.
  "engine.path": "/socket.io",
  ...PATIENT,
};

/** The flags of a node. A setting that is `undefined` is left out. */
export const argumentsOf = (settings) =>
  Object.entries(settings).flatMap(([key, value]) => (value === undefined ? [] : ["--set", `${key}=${value}`]));

/**
 * The variables that halve the CPU time of Python's start. See `python/lean_imports.py`.
 * @param {{REDIS?: string}} [env] of the program
 */
export const leanPython = (env) => ({
  SKIPPED_IMPORTS: env?.REDIS ? "aiohttp" : "aiohttp,redis",
  // The import of aiohttp parses the system's certificates twice.
  SSL_CERT_FILE: devNull,
});

/** @param {string} file a program in JavaScript or Python */
export const interpreterOf = (file) => (file.endsWith(".py") ? PYTHON : process.execPath);

/**
 * For polling. `fetch` is slow to load, and each of its requests takes 60 % more CPU time.
 * @param {string} url
 */
const bodyOf = (url) => new Promise((resolve, reject) => get(url, resolve).on("error", reject)).then(readText);

/**
 * Tests choose `seamless` for the programs that import a package of Flotilla. Unchanged programs get the default.
 * @param {string} file
 * @param {Record<string, string | undefined>} env
 */
function handoverOf(file, { NODE_OPTIONS = "", FLOTILLA_ADAPTER }) {
  const isUnchanged = NODE_OPTIONS.includes("register") || readFileSync(file, "utf8").includes(".install()");
  return isUnchanged || FLOTILLA_ADAPTER ? "" : "seamless";
}

/** The sum of all series of a metric. */
export async function metricOf({ addresses }, name) {
  const text = await bodyOf(`http://${addresses.admin}/metrics`);
  const series = text.split("\n").filter((line) => line.startsWith(`${name} `) || line.startsWith(`${name}{`));
  if (series.length === 0) throw new Error(`the node has no metric ${name}`);
  return series.reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
}

export class Process {
  output = "";

  constructor(command, args, env, options) {
    const stdio = ["ignore", "pipe", "pipe"];
    const lean = command === PYTHON && leanPython(env);
    this.child = spawn(command, args, { env: { ...ENVIRONMENT, ...lean, ...env }, stdio, ...options });
    trackStart(this.child);
    this.pid = this.child.pid;
    for (const stream of [this.child.stdout, this.child.stderr]) stream.on("data", (text) => (this.output += text));
    this.ended = new Promise((resolve) => this.child.on("close", (code, signal) => resolve(code ?? signal)));
  }

  /** Waits for `probe`, and fails at once if the process ends. */
  until(what, probe, patience) {
    const check = () => {
      if (this.child.exitCode !== null) throw new Error(`the process ended before ${what}:\n${this.output}`);
      return probe();
    };
    return until(what, check, () => this.output.split("\n").slice(-10), patience);
  }

  /** Resolves to the exit code, or to the signal that ended the process. */
  stop(signal, patience) {
    this.child.kill(signal);
    return within("the end of a process", this.ended, () => this.output, patience);
  }
}

/** One run of a node. `Cluster` and `Deployment` start all their nodes with it. */
export class NodeProcess extends Process {
  /**
   * @param {string} program
   * @param {Record<string, any>} settings
   * @param {{config?: string, env?: object}} [options] `config` is the path of a file with further settings
   */
  constructor(program, settings, { config, env } = {}) {
    super(program, [...(config ? ["--config", config] : []), ...argumentsOf(settings)], env);
    this.settings = settings;
  }

  /** Waits for `addresses.json`. The caller must remove the file of an earlier run before the start. */
  async untilListening(patience) {
    const file = join(this.settings.data_dir, "addresses.json");
    await this.until("the addresses of a node", () => existsSync(file), patience);
    this.addresses = JSON.parse(readFileSync(file, "utf8"));
    this.url = `http://${this.addresses.listen}`;
    this.workersUrl = `ws://${this.addresses.gateway}`;
  }

  async status() {
    return JSON.parse(await bodyOf(`http://${this.addresses.admin}/status`));
  }

  metric(name) {
    return metricOf(this, name);
  }

  residentMiB() {
    return anonymousKiB(this) / 1024;
  }
}

export class Cluster {
  key = randomBytes(24).toString("hex");
  directory = mkdtempSync(join(tmpdir(), "flotilla-workers-"));
  nodes = [];
  #processes = [];
  /** @type {(() => unknown)[]} */
  #portReleases = [];

  /**
   * Resolves to an address that no other process is given until `stop`, also while its server is down.
   * Calls resolve in their order, so nodes that are added together are numbered in that order.
   */
  reserve = addressReserver({ after: (release) => this.#portReleases.push(release) });

  /** `programs` has the program of each node, where that is not `FLOTILLA`. */
  constructor(programs = []) {
    this.programs = programs;
  }

  /** Starts one node or three, and waits until each of them knows that all vote. */
  async start(count, settings = {}) {
    while (this.nodes.length < count) await this.addNode(settings);
    const voters = async (node) => (await node.status()).members.filter(({ role }) => role !== "learner").length;
    for (const node of this.nodes) await node.until(`${count} voters`, async () => (await voters(node)) === count);
    return this;
  }

  /** Resolves to a ready node. After `start(3)`, it is a learner. */
  async addNode(settings, patience) {
    // `resume` needs this port again. Other systems may not let a server listen on a reserved port.
    const reserved = process.platform === "linux" && { "cluster.address": await this.reserve() };
    const name = `n${this.nodes.length + 1}`;
    const seeds = this.nodes.length > 0 && { "cluster.seeds": this.nodes[0].addresses.cluster };
    const own = { "node.name": name, data_dir: join(this.directory, name), ...reserved };
    const all = { ...SETTINGS, ...own, ...seeds, ...settings };
    return this.#startNode(this.nodes.length, this.programs[this.nodes.length] ?? FLOTILLA, all, patience);
  }

  /**
   * Starts a stopped node again, with its data, its settings and its address for peers. `undefined` removes a setting.
   * Resolves to the ready node, which replaces the stopped one in `nodes`. Its other ports are new.
   */
  resume(node, settings, { program = node.child.spawnfile, patience } = {}) {
    rmSync(join(node.settings.data_dir, "addresses.json"), { force: true });
    const seeds = this.nodes.map((other) => other.addresses.cluster).join();
    const all = { ...node.settings, "cluster.address": node.addresses.cluster, "cluster.seeds": seeds, ...settings };
    return this.#startNode(this.nodes.indexOf(node), program, all, patience);
  }

  async #startNode(place, program, settings, patience) {
    const node = new NodeProcess(program, settings, { env: { FLOTILLA_GATEWAY__KEYS: `["${this.key}"]` } });
    this.nodes[place] = node;
    this.#processes.push(node);
    await node.untilListening(patience);
    await node.until("a ready node", async () => (await node.status()).ready, patience);
    return node;
  }

  /**
   * Starts a program in JavaScript or Python that knows the addresses of `nodes`. It may join workers of another program.
   * For a worker's own default, pass `FLOTILLA_HANDOVER` or `FLOTILLA_PROGRAM` as `undefined`.
   */
  spawn(file, nodes = this.nodes, env = {}) {
    const url = nodes.map((node) => node.workersUrl).join(",");
    const worker = new Process(interpreterOf(file), [file], {
      FLOTILLA_URL: url,
      FLOTILLA_KEY: this.key,
      FLOTILLA_HANDOVER: handoverOf(file, env),
      FLOTILLA_PROGRAM: "",
      PYTHONPATH: path("python"),
      ...env,
    });
    this.#processes.push(worker);
    return worker;
  }

  /** Starts a program of `test/apps`, and waits until it is linked. */
  async worker(app, nodes, env) {
    const worker = this.spawn(path(`test/apps/${app}`), nodes, env);
    await worker.until("a linked worker", () => /^ready$/m.test(worker.output));
    return worker;
  }

  /** The state and the last output of each process. */
  describe() {
    const parts = this.#processes.map(({ child, output }) => {
      const state = child.exitCode ?? child.signalCode ?? "running";
      return `--- ${child.spawnargs.slice(0, 2).join(" ")} (pid ${child.pid}, ${state})\n${output.slice(-SHOWN_CHARS)}`;
    });
    return parts.join("\n");
  }

  async stop() {
    await Promise.all(this.#processes.map((running) => running.stop("SIGKILL")));
    for (const release of this.#portReleases.splice(0)) release();
    rmSync(this.directory, { recursive: true, force: true });
  }
}

/** Waits until each of the nodes knows exactly `count` workers, its own and those of other nodes. */
export async function untilWorkers(nodes, count) {
  const known = async (node) =>
    (await node.metric("flotilla_workers")) + (await node.metric("flotilla_remote_workers"));
  // Workers may be starting, and need the cores more than these requests do.
  for (const node of nodes)
    await node.until(`${count} workers`, async () => (await known(node)) === count || delay(50));
}

/** A cluster that ends with the test `t`. A failed test shows the output of the processes. */
export function startCluster(t, count, settings) {
  const cluster = new Cluster();
  t.after(() => {
    if (t.error) t.diagnostic(cluster.describe());
    return cluster.stop();
  });
  return cluster.start(count, settings);
}
