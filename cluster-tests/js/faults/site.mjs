// The deployment of a row: a set-up for production on one machine, with a route for each direction.

import { path } from "../../../workers/test/lib/cluster.mjs";
import { NEWEST_RELEASE, programOf, unpackRelease } from "../../../workers/test/lib/releases.mjs";
import { Deployment } from "../../../workers/test/lib/deployment.mjs";
import { nodeConfig } from "../../../workers/test/lib/manual-configs.mjs";
import { KEY, SECRET } from "../push/push.mjs";

const IS_RELEASED = process.env.RELEASED === "1";

/** With `TIMED=1`, the yardsticks' times count. Otherwise the limits are so long that a busy machine cannot reach them. */
export const IS_TIMED = process.env.TIMED === "1";

/** With the default timeouts, two starved nodes can fail to keep a leader for minutes. */
const CALM = {
  "raft.heartbeat_interval": "200ms",
  "raft.election_timeout_min": "1500ms",
  "raft.election_timeout_max": "3s",
  "cluster.lease": "6s",
};

/** A paused node closes nothing, so only timeouts free its clients. Those of the manual take 45 s and more. */
export const PAUSE_TIMEOUTS = { pingInterval: "4s", pingTimeout: "6s", balancer: "12s", connectMs: 6000 };

export const appOf = (file) => path(`../cluster-tests/js/faults/apps/${file}`);

/** Prepares the nodes of any row. Resolves to the `packages` for its workers. @param {Deployment} deployment */
export async function planProduction(deployment, count, settings, voters) {
  const common = {
    "auth.secrets": SECRET,
    "push.keys": KEY,
    "log.filter": "info,openraft=error,flotilla::disconnects=debug",
    ...(!IS_TIMED && CALM),
  };
  await deployment.planNodes(count, { ...common, ...settings }, voters);
  deployment.useProductionConfig();
  if (!IS_RELEASED) return undefined;
  for (const node of deployment.nodes) node.program = programOf(NEWEST_RELEASE);
  return unpackRelease(NEWEST_RELEASE, deployment.directory);
}

/** Waits until all nodes are ready, report no problem, and agree on the leader. Resolves to one status. @param {Deployment} deployment */
export function untilHealthy(deployment) {
  const { nodes } = deployment;
  let statuses;
  const probe = async () => {
    statuses = await Promise.all(nodes.map((node) => node.status()));
    const isHealthy = ({ ready, problems, leader, members }) =>
      ready && problems.length === 0 && leader === statuses[0].leader && members.length === nodes.length;
    return statuses.every(isHealthy) && statuses[0];
  };
  return deployment.until("ready nodes without problems", probe, () =>
    statuses.map(({ node, ready, problems }) => ({ node, ready, problems })),
  );
}

export class Site extends Deployment {
  /** The node of each letter. */
  roles = {};
  /** Lets the workers reach all nodes. */
  freeWorkers = async () => {};

  /** @param {import("./rows.mjs").Row} row @param {{after(end: () => unknown): void}} hooks */
  constructor({ setup, fault, hitsAll }, hooks) {
    super(hooks);
    this.setup = setup;
    this.hasShortPings = fault.kind === "pause" && !hitsAll;
    this.isolationSeconds = setup.isUnscaled ? Number(/isolation_timeout = "(\d+)s"/.exec(nodeConfig())[1]) : 15;
  }

  /** @param {object} more settings beyond those of the manual */
  async start(more) {
    const { setup } = this;
    const settings = {
      "cluster.isolation_timeout": `${this.isolationSeconds}s`,
      ...(setup.hasPlacement && { "gateway.placement": "query:key" }),
      ...(this.hasShortPings && {
        "engine.ping_interval": PAUSE_TIMEOUTS.pingInterval,
        "engine.ping_timeout": PAUSE_TIMEOUTS.pingTimeout,
      }),
      ...more,
    };
    const packages = await planProduction(this, setup.roles.length, settings, setup.roles.replace(/[XY]/g, "").length);
    await this.useMachines();
    for (const { machine } of this.nodes) machine.skipRealSyncs();
    await this.startNodes();
    const scale = (config) => (this.hasShortPings ? config.replace(/\b[69]0s\b/g, PAUSE_TIMEOUTS.balancer) : config);
    for (const variant of [setup.haproxy, "nginx"]) await this.startBalancer(variant, scale);
    await this.findRoles();
    for (const [at, role] of [...setup.workers].entries()) await this.#startWorker(role, setup.languages[at], packages);
  }

  async #startWorker(role, language, packages) {
    const routes = await Promise.all(this.nodes.map((to) => this.network.addRoute({ role }, to, to.addresses.gateway)));
    const worker = await this.addWorker(appOf(language === "node" ? "worker.cjs" : "worker.py"), {
      nodes: routes.map(({ proxy }) => ({ workersUrl: `ws://${proxy}` })),
      env: { FLOTILLA_APPLICATION: "table", FLOTILLA_HANDOVER: this.setup.handover },
      packages,
    });
    worker.role = role;
    worker.language = language;
  }

  /** Gives each node its letter, and lets each worker reach only the node of its role. */
  async findRoles() {
    const { members } = await untilHealthy(this);
    await this.freeWorkers();
    const sorted = ["leader", "voter", "learner"].flatMap((role) => members.filter((member) => member.role === role));
    for (const [at, { name }] of sorted.entries())
      this.roles[this.setup.roles[at]] = this.nodes.find(({ id }) => id === name);
    this.freeWorkers = await this.network.block(({ from, to }) => from.role && to !== this.roles[from.role], "refused");
  }

  async untilWorkersAreLinked() {
    for (const worker of this.workers) {
      const node = this.roles[worker.role];
      await this.until(`${worker.id} at ${node.id}`, async () => (await this.nodeOf(worker)) === node);
    }
  }
}
