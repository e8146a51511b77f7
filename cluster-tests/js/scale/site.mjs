// Three nodes with a large prepared state, a few real clients, and a caller for each API.

import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { Cluster } from "../../../workers/test/lib/cluster.mjs";
import { serve } from "../../../workers/test/lib/servers.mjs";
import { areIdle, forgetPeak, megabytes, restingMegabytes, totalCpuMs } from "../../../workers/test/lib/usage.mjs";
import { until } from "../lib/until.mjs";
import { SETTINGS, call, connect, note, ok, open } from "../push/push.mjs";
import { CONSENSUS_THREAD, DEFAULTS, range } from "../storms/setups.mjs";
import { addSockets } from "./snapshot.mjs";

export const PATIENCE = 600_000;
const PASSWORD = "the-password-of-the-benchmark";
const FREQUENT_SNAPSHOTS = { "raft.snapshot_interval": 100, "raft.durability": "os" };

const FEATURES = { plain: {}, recovery: { "namespaces./.recovery.max_age": "2m" }, presence: { "presence.rooms": "room:*", "presence.keys": "name" } };

export class Site {
  /** What `start` has measured, by its label. @type {Record<string, number>} */
  figures = {};
  /** The emits to a client in another namespace. */
  bystander = { failed: 0, longestMs: 0 };
  #ends = [];
  #hooks = { after: (end) => this.#ends.unshift(end) };
  #usedRooms = 0;

  /** @param {string} binary @param {number} size @param {string[]} features keys of `FEATURES` */
  constructor(binary, size, features) {
    const unknown = features.find((name) => !FEATURES[name]);
    if (unknown !== undefined) throw new Error(`--setups has "${unknown}"; use ${Object.keys(FEATURES).join(", ")}, or several joined by +`);
    Object.assign(this, { size, features, cluster: new Cluster([binary, binary, binary]) });
    this.nodes = this.cluster.nodes;
    // The owner of the prepared sockets never renews its lease.
    const own = { apps: "gateway,admin", "admin_ui.password": PASSWORD, "cluster.lease": "1h", "raft.replace_voter_after": "2h", "session.max_total_bytes": 2 ** 34 };
    this.settings = Object.assign({ ...DEFAULTS, ...SETTINGS, ...own }, ...features.map((name) => FEATURES[name]));
  }

  /** Starts the first node with the prepared sockets. @param {object} settings */
  async #prepare(settings) {
    const empty = await this.#addNode(FREQUENT_SNAPSHOTS);
    // After these the start of the log is gone, so further nodes get a snapshot.
    for (let count = 0; count < 3; count += 1) await this.#causeSnapshot();
    await empty.stop("SIGKILL");
    addSockets(join(this.cluster.directory, "n1"), this.size, this.features.includes("recovery"));
    const first = await this.cluster.resume(empty, settings, { patience: PATIENCE });
    if (this.features.includes("presence")) await this.#until("all members", async () => (await first.metric("flotilla_presence_members")) === this.size);
    return first;
  }

  async #untilAllVote() {
    await this.#until("three voters", async () => (await this.nodes[0].status()).members.every(({ role }) => role !== "learner"));
  }

  /** Starts only the nodes, and measures nothing. @param {object} [settings] */
  async startNodes(settings) {
    Object.assign(this.settings, CONSENSUS_THREAD, settings);
    await this.#prepare({ "raft.snapshot_interval": undefined, ...this.settings });
    await Promise.all([this.#addNode({}), this.#addNode({})]);
    await this.#untilAllVote();
  }

  async start() {
    const { figures } = this;
    let first = await this.#prepare(FREQUENT_SNAPSHOTS);
    await this.settle();
    const before = await restingMegabytes(first);
    forgetPeak(first);
    figures["size of a snapshot, MB"] = (await this.#causeSnapshot()) / 1e6;
    figures["memory added by a snapshot, MB"] = megabytes(first, "VmHWM") - before;

    await first.stop("SIGKILL");
    first = await this.cluster.resume(first, { "raft.snapshot_interval": undefined, ...this.settings }, { patience: PATIENCE });
    figures["CPU time of a start, s"] = totalCpuMs(first) / 1000;
    const [second] = await Promise.all([this.#addNode({}), this.#addNode({ apps: "relay,admin" })]);
    figures["CPU time of a new node, s"] = totalCpuMs(second) / 1000;
    await this.#untilAllVote();
    await this.settle();
    [figures["memory of the leader, MB"], figures["memory of a follower, MB"]] = await Promise.all([first, second].map(restingMegabytes));
    await this.#startCallers();
  }

  /** The first node has a Node.js worker, the second a Python worker, and the third has handlers in Rust. */
  async #startCallers() {
    const [first, second, third] = this.nodes;
    await this.cluster.worker("counter.py", [second], { FLOTILLA_APPLICATION: "scale" });
    this.python = await this.connect(second, "python");
    this.io = await serve(this.#hooks, this.cluster, { flotilla: { application: "scale" } });
    this.rust = await this.connect(third, "rust");
    for (const at of range(10)) (await this.connect(at % 2 ? first : third, `live${at}`, ["live"])).on("question", (answer) => answer(1));

    this.io.of("/kept");
    const client = await connect(this.#hooks, first, { sub: "bystander" }, "/kept");
    client.on("note", (sentAt) => (this.bystander.longestMs = Math.max(this.bystander.longestMs, performance.now() - sentAt)));
    client.on("disconnect", () => (this.bystander.failed += 1));
    const timer = setInterval(async () => {
      const { status } = await call(second, "emit", note({ namespace: "/kept", everyone: true }, performance.now())).catch(() => ({}));
      if (status !== 200) this.bystander.failed += 1;
    }, 200);
    this.#hooks.after(() => clearInterval(timer));
  }

  #addNode(settings) {
    return this.cluster.addNode({ ...this.settings, ...settings }, PATIENCE);
  }

  #until(what, probe) {
    return until(what, async () => (await probe()) || delay(100), () => this.nodes.map(({ output }) => output.slice(-400)), PATIENCE);
  }

  /** Resolves to its bytes. Small entries fill the log, because large ones would add to the memory. */
  async #causeSnapshot() {
    const [node] = this.nodes;
    const from = node.output.length;
    for (;;) {
      await this.push("leave", { to: { rooms: ["nobody"] }, rooms: ["nothing"] });
      const taken = /snapshot taken.*bytes=(\d+)/.exec(node.output.slice(from));
      if (taken) return Number(taken[1]);
    }
  }

  /** Waits until all nodes have applied the entries that are committed now. */
  async untilApplied() {
    const end = Math.max(...(await this.metrics("raft_commit_index")));
    await this.#until("the applied log", async () => Math.min(...(await this.metrics("raft_applied_index"))) >= end);
  }

  /** Also waits until the nodes have ended their work in the background. */
  async settle() {
    await this.untilApplied();
    await this.#until("idle nodes", () => areIdle(this.nodes));
  }

  /** The value of each node. @param {string} name */
  metrics = (name) => Promise.all(this.nodes.map((node) => node.metric(`flotilla_${name}`)));

  /** A room of ten prepared sockets that no call has changed. */
  freshRoom = () => `room:${(this.#usedRooms += 1)}`;

  /** @param {object} node @param {string} sub @param {string[]} [rooms] */
  connect = (node, sub, rooms) => connect(this.#hooks, node, { sub, rooms });

  /** @param {string} name @param {object} body */
  push = (name, body) => ok(this.nodes[0], name, body);

  /** @param {string} path @param {object} [body] */
  async admin(path, body) {
    const response = await fetch(`http://${this.nodes[0].addresses.admin}${path}`, body && { method: "POST", body: JSON.stringify(body) });
    const text = await response.text();
    if (!response.ok) throw new Error(`${response.status} ${text}`);
  }

  /** A client of the admin UI. */
  openAdminUi = () => open(this.#hooks, `${this.nodes[0].url}/admin`, { username: "admin", password: PASSWORD });

  async stop() {
    await Promise.allSettled(this.#ends.splice(0).map((end) => end()));
    await this.cluster.stop();
  }
}
