// A system has three places. Each has an official server, or a node with its worker.

import { Cluster, path, until } from "../lib/cluster.mjs";
import { startRedis } from "../lib/redis.mjs";
import { programOf, unpackRelease } from "../lib/releases.mjs";
import { App } from "./app.mjs";
import { Barrier } from "./barrier.mjs";
import { PLACES, isWorker } from "./setups.mjs";

/** A folder like `workers`, whose packages are tested. */
const PACKAGES = process.env.PACKAGES ?? path("");

export class System {
  /** @type {App[]} */
  apps = [];
  barrier = new Barrier(this);
  #cluster = new Cluster();
  #cleanups = [];
  #redis;
  #handovers = 0;
  #packages = PACKAGES;

  /**
   * @param {import("./setups.mjs").Setup} setup where `system` can also be "official"
   * @param {string} [release] whose program and packages run in place of today's
   */
  constructor(setup, release) {
    this.setup = setup;
    this.name = release ?? (this.isOfficial ? "official" : "Flotilla");
    if (!release) return;
    this.#cluster.programs = PLACES.map(() => programOf(release));
    this.#packages = unpackRelease(release, this.#cluster.directory);
  }

  get firstNode() {
    return this.#cluster.nodes[0];
  }

  get isOfficial() {
    return this.setup.system === "official";
  }

  async start() {
    const { system, recovery, routing } = this.setup;
    if (system !== "moved") this.#redis = await startRedis({ after: (cleanup) => this.#cleanups.push(cleanup) });
    if (!this.isOfficial) {
      await this.#cluster.start(PLACES.length, {
        "push.address": "127.0.0.1:0",
        "push.keys": `[{ key = "${this.#cluster.key}" }]`,
        "namespaces./direct.delivery": "direct",
        "namespaces./direct-witness.delivery": "direct",
        "namespaces./.recovery.skip_middlewares": recovery === "off" ? undefined : recovery === "unchecked",
        "gateway.prefer_own_workers": true,
        "gateway.placement": routing === "pinned" ? "query:worker" : undefined,
      });
    }
    this.apps = await Promise.all(PLACES.map((place) => this.#startApp(place)));
    await this.#untilWorkersAreListed();
    await this.barrier.open();
  }

  #startApp(place) {
    const { language, system, handlers, routing } = this.setup;
    const env = { PLACE: place, REDIS: this.#redis?.url, HANDLERS: handlers };
    if (!isWorker(this.setup, place)) return new App().start(this.#cluster, language, undefined, env);
    const node = this.#cluster.nodes[place];
    const moved = { FLOTILLA_HANDOVER: "seamless", FLOTILLA_PUSH_URL: `http://${node.addresses.push}` };
    return new App().start(this.#cluster, language, node, {
      ...env,
      ...(system === "moved" ? moved : { FLOTILLA_ADAPTER: "keep" }),
      FLOTILLA_PUSH_KEY: this.#cluster.key,
      FLOTILLA_WORKER_NAME: routing === "pinned" ? `worker-${place}` : `worker-${place}-${this.#handovers}`,
      PACKAGES: this.#packages,
      NODE_OPTIONS: `--require "${this.#packages}/node/register.js"`,
      PYTHONPATH: `${this.#packages}/python`,
    });
  }

  /** `extra` is a place that has a second worker. */
  async #untilWorkersAreListed(extra) {
    for (const place of PLACES.filter((place) => isWorker(this.setup, place))) {
      const node = this.#cluster.nodes[place];
      const count = place === extra ? 2 : 1;
      await node.until(`${count} workers`, async () => (await node.metric("flotilla_workers")) === count);
    }
    if (this.setup.language !== "node" || extra !== undefined) return;
    for (const app of this.apps)
      await until("three servers", async () => (await app.command("serverCount")) === PLACES.length);
  }

  /** Where a client connects to reach the process at `place`. Only a pinned client can come through another node. */
  addressOf(place, via = place) {
    if (!isWorker(this.setup, place)) return { url: this.apps[place].url };
    if (this.setup.routing !== "pinned") return { url: this.#cluster.nodes[place].url };
    return { url: this.#cluster.nodes[via].url, query: { worker: `worker-${place}` } };
  }

  /**
   * Replaces a worker, as a deployment does. Official servers keep running.
   * @param {number} place
   * @param {{ calls: object[], namespace: string }} script runs in the old process, between its handover and its exit
   * @returns {Promise<object[]>} the last entries of the old process's log
   */
  async handOver(place, script) {
    if (this.isOfficial) {
      if (script.calls.length > 0) await this.apps[place].command("run", script);
      return [];
    }
    const old = this.apps[place];
    this.#handovers += 1;
    this.apps[place] = await this.#startApp(place);
    await this.#untilWorkersAreListed(place);
    const log = script.calls.length > 0 ? await old.command("runAfterSignal", script) : [];
    await old.process.stop("SIGTERM");
    await this.#untilWorkersAreListed();
    return log;
  }

  /** The last lines that the processes have printed. */
  get output() {
    return this.apps.flatMap(({ process }, place) =>
      (process.output.match(/.+/g) ?? []).slice(-5).map((line) => `process ${place}: ${line}`),
    );
  }

  async stop() {
    this.barrier.close();
    await this.#cluster.stop();
    for (const cleanup of this.#cleanups) await cleanup();
  }
}
