// The nodes and workers of the soak: starts them, restarts them, and reads what they hold.

import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { PATIENT } from "../../../workers/test/lib/cluster.mjs";
import { anonymousKiB, totalCpuMs } from "../../../workers/test/lib/usage.mjs";
import { Deployment } from "../../../workers/test/lib/deployment.mjs";
import { KEY, SECRET } from "../push/push.mjs";

/** The longest wait for a process. The soak must also pass on a busy machine. */
export const PATIENCE = 300_000;

const SETTINGS = {
  ...PATIENT,
  apps: "gateway",
  "auth.namespaces": "*",
  "auth.secrets": SECRET,
  "push.keys": KEY,
  "gateway.placement": "query:doc",
  "namespaces./.recovery.max_age": "30s",
  "cluster.lease": "10s",
  "raft.durability": "fsync",
  // Each third of a run must have many snapshots.
  "raft.snapshot_interval": 1000,
};
const ENVIRONMENT = {
  NODE_OPTIONS: "--max-semi-space-size=2",
  FLOTILLA_APPLICATION: "soak",
  FLOTILLA_HANDOVER: "seamless",
  FLOTILLA_SESSION_KEYS: "state",
};
const PROGRAMS = { "Node.js": "soak-worker.cjs", Python: "soak_worker.py" };

/** The gauges that count what clients cause. */
const GAUGES = new RegExp(
  "^flotilla_(connections|sockets|waiting_connects|rooms|sessions|outbox_.*|relays_.*|detached_.*|peer_queue_bytes|" +
    "parcel_store_bytes|recovery_window_(packets|bytes)|workers_overloaded|worker_.*|presence_(members|queue_events)|" +
    "table_usage_ratio)$",
);
/** The first two tables are never empty. A group of placement keys stays for an hour after its last client. */
const BUSY_TABLES = /table="(open_files|snapshot)"/;

const isRunning = ({ child }) => child.exitCode === null && child.signalCode === null;
const nameOf = ({ id, language }) => (language ? `${language} worker ${id}` : `node ${id}`);
const openFiles = ({ pid }) => readdirSync(`/proc/${pid}/fd`).length;

function mebibytesBelow(directory) {
  const files = readdirSync(directory, { recursive: true });
  const blocks = files.map((name) => statSync(join(directory, name), { throwIfNoEntry: false })?.blocks ?? 0);
  return (512 * blocks.reduce((sum, count) => sum + count, 0)) / 2 ** 20;
}

/**
 * A restart hides a leak. So the first node, and the first worker of each language, run from the start to the end.
 * These workers link only to the other two nodes, and so lose their links again and again.
 */
export class Site extends Deployment {
  #cpuMs = new Map();

  async start() {
    await this.planNodes(3, SETTINGS);
    await this.startNodes();
    for (const [language, program] of Object.entries(PROGRAMS)) {
      for (const isLasting of [true, false]) {
        const file = fileURLToPath(new URL(program, import.meta.url));
        const worker = await this.addWorker(file, { nodes: this.nodes.slice(isLasting ? 1 : 0), env: ENVIRONMENT });
        worker.language = language;
        worker.isLasting = isLasting;
      }
    }
    for (const worker of this.workers) await this.nodeOf(worker);
  }

  async restartNode(place, signal) {
    await this.nodes[place].stop(signal);
    await this.resume(this.nodes[place]);
  }

  async restartWorker(language, signal) {
    const worker = this.workers.find((other) => other.language === language && !other.isLasting);
    await worker.restart(signal, 0);
    await this.nodeOf(worker);
  }

  /** What must stay flat. A figure is missing if its process has ended, or if a directory has just changed. */
  usage() {
    const figures = {};
    const note = (name, read) => {
      try {
        figures[name] = Math.round(read());
      } catch (error) {
        if (!["ENOENT", "ESRCH"].includes(error.code)) throw error;
      }
    };
    const lasting = [this.nodes[0], ...this.workers.filter(({ isLasting }) => isLasting)];
    for (const service of lasting.filter(({ process }) => isRunning(process))) {
      note(`${nameOf(service)}: memory, MiB`, () => anonymousKiB(service.process) / 1024);
      note(`${nameOf(service)}: files`, () => openFiles(service.process));
    }
    const disks = () => this.nodes.map(({ settings }) => mebibytesBelow(settings.data_dir));
    note("any node: disk, MiB", () => Math.max(...disks()));
    return figures;
  }

  /** Of all processes so far, and of the caller. */
  cpuMs() {
    for (const running of this.processes.filter(isRunning)) this.#cpuMs.set(running, totalCpuMs(running));
    return [...this.#cpuMs.values()].reduce((sum, ms) => sum + ms, totalCpuMs(process));
  }

  /** The last report of each worker, by its name. */
  reports() {
    const last = ({ output }) => [...output.slice(-20_000).matchAll(/^report (.*)\n/gm)].at(-1)?.[1];
    return new Map(this.workers.map((worker) => [nameOf(worker), JSON.parse(last(worker) ?? "null")]));
  }

  /** The gauges of the nodes, the records of the workers, and the open files of both, by name. */
  async holdings() {
    const values = {};
    for (const { id, addresses } of this.nodes) {
      const signal = AbortSignal.timeout(PATIENCE);
      const text = await (await fetch(`http://${addresses.admin}/metrics`, { signal })).text();
      const gauges = new Set([...text.matchAll(/^# TYPE (\S+) gauge$/gm)].map(([, gauge]) => gauge));
      for (const [, series, metric, value] of text.matchAll(/^((\w+)(?:\{.*\})?) (\S+)$/gm)) {
        if (gauges.has(metric) && GAUGES.test(metric) && !BUSY_TABLES.test(series))
          values[`node ${id}: ${series}`] = Number(value);
      }
    }
    for (const service of this.services) values[`${nameOf(service)}: files`] = openFiles(service.process);
    for (const [name, report] of this.reports()) {
      if (!report) throw new Error(`the ${name} has printed no report`);
      for (const [record, count] of Object.entries(report.records)) values[`${name}: ${record}`] = count;
    }
    return values;
  }

  /** Counts the lines of the workers, and the warnings and errors of the nodes, without their numbers and ids. */
  messages() {
    const counts = new Map();
    for (const { language, processes } of this.services) {
      const isShown = (line) => (language ? /^(?!report )\S/ : / (WARN|ERROR) /).test(line);
      for (const line of processes.flatMap(({ output }) => output.split("\n")).filter(isShown)) {
        const words = line.replace(/ \w+=.*|^\S+Z +|\S+::\S+ /g, "").replace(/\S*\d\S*|(?<= socket )\S+/g, "…");
        const kind = `${language ?? "node"}: ${words.slice(0, 140)}`;
        counts.set(kind, (counts.get(kind) ?? 0) + 1);
      }
    }
    return counts;
  }
}
