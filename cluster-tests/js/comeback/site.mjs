// The deployment of a round. It writes each of its faults into the history.

import assert from "node:assert/strict";
import { readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as delay } from "node:timers/promises";
import { FLOTILLA, Process, path } from "../../../workers/test/lib/cluster.mjs";
import { NEWEST_RELEASE, programOf, unpackRelease } from "../../../workers/test/lib/releases.mjs";
import { threadsNamed } from "../../../workers/test/lib/usage.mjs";
import { Deployment } from "../../../workers/test/lib/deployment.mjs";
import { HAS_MANY_CORES } from "../../../workers/test/lib/machine.mjs";
import { workerEnvironment } from "../../../workers/test/lib/manual-configs.mjs";
import { KEY } from "../push/push.mjs";
import { MAX_AGE, hasWorkers, settingsOf } from "./setups.mjs";

/** After this time, the operator interrupts a rebalance. The nodes then need a moment to notice. */
const REBALANCE_TIME = 14_000;
const REBALANCE_END = 4000;

const REBALANCE_STOPS = /^flotilla: .*(sends clients back|too busy|no node answers)/m;

/** A busy machine causes faults that no seed has drawn. These lines of the nodes' logs show them. */
const TROUBLE =
  /declaring a node dead|was declared dead|lost its lease|leader changed|no leader|lost the node of a worker|lost the clients of a node|closing the clients of an unreachable worker/;

/** The lines of nodes and workers that show an exception to the order of `disconnect` and `connection`. */
const EXPIRED_WAIT = /a recovery goes on before its old socket|new sockets go on before the sockets of a silent node/;
const LOST_WORKER = /worker is lost.*?(w\d+-\d+)/;
const LOST_LINK = /no link to the node/i;
/** If the node has died, its workers report their lost links. */
const LOST_CHANNEL = /lost the node of a worker(?!.*the node has stopped)/;

/** @param {string} file */
export const here = (file) => path(`../cluster-tests/js/comeback/${file}`);

export class Site extends Deployment {
  /** The addresses by which users reach the balancer, or each node. */
  entrances = [];
  /** The list of users. All workers append to this file, so it shows the order of their handlers. */
  #list = this.write("users.jsonl", "");
  #marksRead = 0;

  /** @param {import("./round.mjs").Round} round */
  constructor({ setup, history, hooks, isAllReleased }) {
    super(hooks);
    this.setup = setup;
    this.history = history;
    this.isAllReleased = isAllReleased;
  }

  /** @param {object} settings beyond those of the set-up */
  async start(settings) {
    const { setup } = this;
    await this.planNodes(setup.nodes, {
      "push.keys": KEY,
      "log.filter": "info,openraft=error,flotilla::disconnects=debug",
      ...(!setup.production && settingsOf(setup)),
      ...settings,
    });
    if (setup.production) this.useProductionConfig();
    await this.useMachines();
    for (const [at, node] of this.nodes.entries()) {
      if (this.#isReleased("releasedNodes", at)) node.program = programOf(NEWEST_RELEASE);
      this.#recordFaults("node", node);
    }
    // Workers must cope with nodes that are still starting.
    await Promise.all([this.startNodes(), hasWorkers(setup) && this.#startWorkers()]);
    await this.untilWhole();
    if (HAS_MANY_CORES) this.#checkThreads();
    if (setup.balancer) await this.startBalancer(setup.balancer);
    for (const url of setup.balancer ? [this.balancers.haproxy] : this.nodes.map(({ url }) => url)) {
      this.entrances.push((await this.network.addRoute("users", url, new URL(url).host)).proxy);
    }
  }

  /** A node keeps one of its 64 cores for consensus. */
  #checkThreads() {
    for (const { id, process } of this.nodes) {
      const count = threadsNamed(process, "clients").length;
      assert.ok(count >= 63, `${id} has ${count} threads for clients; MANY_CORES needs a cgroup without a CPU quota`);
    }
  }

  #isReleased(choice, at) {
    return this.isAllReleased || (this.setup[choice] && at % 2 === 0);
  }

  #recordFaults(part, service) {
    if (service.process) this.#watchLog(part, service.process);
    service.on("start", (running) => this.#watchLog(part, running));
    service.on("fault", (name, cause) => this.history.add("trouble", { part, name, cause }));
  }

  #watchLog(part, { name, child }) {
    for (const stream of [child.stdout, child.stderr]) {
      createInterface(stream).on("line", (line) => {
        if (part === "node" && TROUBLE.test(line))
          this.history.add("trouble", { part, name, cause: TROUBLE.exec(line)[0], isLogged: true });
        // Workers have no link while the nodes start.
        if (this.entrances.length > 0) this.#noteException(name, line);
      });
    }
  }

  #noteException(name, line) {
    if (EXPIRED_WAIT.test(line)) this.history.add("exception", { cause: "expired wait" });
    const process = LOST_LINK.test(line) ? name : LOST_WORKER.exec(line)?.[1];
    if (process || LOST_CHANNEL.test(line)) this.history.add("exception", { cause: "lost worker", process });
  }

  /** Copies the new lines of the list of users into the history. */
  readMarks() {
    const lines = readFileSync(this.#list, "utf8").split("\n").slice(this.#marksRead, -1);
    this.#marksRead += lines.length;
    for (const line of lines) this.history.add("mark", JSON.parse(line));
  }

  /** Python logs the exception with which the application fails a login. */
  uncaughtErrors() {
    return super.uncaughtErrors().filter(({ text }) => !text.endsWith("ConnectionError: the pool is closed"));
  }

  async #startWorkers() {
    const { setup, directory } = this;
    const released = this.#isReleased("releasedWorkers", 0) && unpackRelease(NEWEST_RELEASE, directory);
    const file = here(setup.handlers === "node" ? "apps/chat.cjs" : "apps/chat.py");
    const drawn = {
      FLOTILLA_HANDOVER: setup.handover,
      ...(setup.recovery && { MAX_AGE }),
      ...(setup.checkedRequests && { REQUEST_VALUES: "1" }),
      ...(setup.presence && !setup.tokens && { FLOTILLA_SESSION_KEYS: "user" }),
    };
    // The chat loads nothing at its start. workers/test/placement/takeovers.test.mjs has rounds with restarts.
    const standby = setup.placement === "single" && { FLOTILLA_TAKEOVER: "immediate", FLOTILLA_STANDBY_EMITS: "local" };
    const env = { NAMESPACE: setup.namespace, ...standby, ...(setup.production ? workerEnvironment() : drawn) };
    for (let at = 0; at < setup.workers; at += 1) {
      const packages = this.#isReleased("releasedWorkers", at) ? released : undefined;
      const preferred = { own: this.nodes[at], next: this.nodes[(at + 1) % setup.nodes] }[setup.preferred];
      const variables = { ...env, FLOTILLA_PREFERRED_NODE: preferred?.workersUrl };
      this.#recordFaults("worker", await this.addWorker(file, { env: variables, packages }));
    }
  }

  /** Starts or stops the workers' timers. Between the steps, the states of the nodes must come to rest. @param {boolean} isOn */
  setTicking(isOn) {
    if (isOn) this.write("ticking", "");
    else rmSync(join(this.directory, "ticking"));
  }

  cutClients() {
    this.history.add("trouble", { part: "clients", cause: "cut" });
    this.network.breakLinks(({ from }) => from === "users");
  }

  /** Runs `flotilla rebalance`. With few clients or other faults, it may stop early. */
  async rebalance() {
    const asked = this.nodes[1];
    await this.until(`the admin port of ${asked.id}`, async () => (await asked.status()).members);
    const env = { FLOTILLA_ADMIN__TOKEN: asked.settings["admin.token"] };
    const command = new Process(FLOTILLA, ["rebalance", "--admin", asked.addresses.admin], env, {
      timeout: REBALANCE_TIME,
    });
    this.hooks.after(() => command.child.kill("SIGKILL"));
    const end = await command.ended;
    this.history.add("rebalance", { end, output: command.output });
    if (end === "SIGTERM") await delay(REBALANCE_END);
    else if (end !== 0 && !REBALANCE_STOPS.test(command.output))
      throw new Error(`flotilla rebalance has ended with ${end}:\n${command.output}`);
  }

  /** No node of `some` reaches one of `others`. Clients and workers still reach all. `during` runs after the `seconds`, and prolongs the partition. */
  partition(some, others, seconds, during) {
    const pairs = some.flatMap((one) => others.filter((other) => other !== one).map((other) => [one, other]));
    return this.block([...pairs, ...pairs.map((pair) => pair.toReversed())], "dropped", seconds, during);
  }

  /** Blocks the connections that the first node of each pair opens to the second. @param {"dropped" | "refused"} rule */
  async block(pairs, rule, seconds, during) {
    const name = pairs.map(([from, to]) => `${from.id}>${to.id}`).join();
    this.history.add("trouble", { part: "node", name, cause: "partition", rule });
    const isBlocked = ({ from, to }) => pairs.some(([one, other]) => one === from && other === to);
    const repair = await this.network.block(isBlocked, rule);
    await delay(seconds * 1000);
    await during?.();
    await repair();
  }

  /** Requests the application's own page at the port of each worker. The page has the name of the process that has made it. */
  loadPages() {
    for (const { id, url } of this.workers) {
      const done = this.history.call({ name: "page", port: id });
      fetch(`${url}/page`, { headers: { connection: "close" } })
        .then(async (response) =>
          response.ok ? { worker: await response.text() } : { error: `${response.status} ${await response.text()}` },
        )
        .then(done, (error) => done({ error: `${error.cause ?? error}` }));
    }
  }

  /** Waits until all nodes are ready and vote, and all workers are linked. */
  async untilWhole() {
    for (const node of this.nodes) await this.untilReady(node);
    for (const worker of this.workers) await this.nodeOf(worker);
  }

  /** The targets of faults. `worker` is the one that has answered last. */
  async roles() {
    const leader = await this.leader();
    const [follower, otherFollower] = this.without(leader);
    const answer = this.history.events.findLast(({ worker }) => worker);
    const worker = this.workers.find(({ process }) => process.name === answer?.worker) ?? this.workers[0];
    return { leader, follower, otherFollower, worker, workersNode: worker && (await this.nodeOf(worker)) };
  }
}
