// The passing faults, and how a seed draws them.

import { createHash } from "node:crypto";
import { setTimeout as delay } from "node:timers/promises";
import { io } from "socket.io-client";
import { until } from "../lib/until.mjs";
import { newKey, sign } from "./provider.mjs";

/** Returns a function that picks one element of a list. */
export function picker(seed) {
  let count = 0;
  return (list) => list[createHash("sha256").update(`${seed} ${count++}`).digest().readUInt32BE() % list.length];
}

const ROLES = ["the leader", "one follower", "the other follower"];

async function restart({ log }, services, signal, seconds) {
  log(`${signal} to ${services.map(({ process }) => process.name).join(", ")}`);
  await Promise.all(services.map((service) => service.stop(signal)));
  await delay(seconds * 1000);
  for (const service of services) service.start();
}

async function pause({ log, pauses }, nodes, seconds) {
  log(`SIGSTOP to ${nodes.map(({ process }) => process.name).join(", ")}`);
  const from = Date.now();
  for (const node of nodes) node.process.child.kill("SIGSTOP");
  await delay(seconds * 1000);
  for (const node of nodes) node.process.child.kill("SIGCONT");
  pauses.push({ from, to: Date.now() });
}

const nodeBy = async ({ site }, role) => (await site.byRole())[ROLES.indexOf(role)];

const activeWorker = ({ site, backend }) => site.workers.find(({ process }) => process.pid === backend.activePid) ?? site.workers[0];

/** The provider's faults begin with a cut, so that each client needs a token while they last. */
async function outage({ site, provider }, path, answer, during) {
  provider.outages.set(path, answer);
  site.line.cut();
  await during();
  provider.outages.delete(path);
}

function rotate({ site, provider }) {
  provider.rotate();
  site.line.cut();
}

async function showUnknownKey(node) {
  const token = await sign(newKey(), { user: "old tab", team: "visitors", seconds: 600 });
  const client = io(node.url, { forceNew: true, reconnection: false, transports: ["websocket"], auth: { token } });
  let hasEnded = false;
  client.on("connect_error", () => (hasEnded = true)).io.on("close", () => (hasEnded = true));
  await until(`the answer of ${node.id} to an unknown kid`, () => hasEnded).finally(() => client.close());
}

// Each kind has the values that a seed picks from, and `run`, which ends when the fault has passed.

const OF_NODES = {
  "a node is killed": {
    values: { role: ROLES, seconds: [0, 2, 5] },
    run: async (round, { role, seconds }) => restart(round, [await nodeBy(round, role)], "SIGKILL", seconds),
  },
  "a node is restarted": {
    values: { role: ROLES, seconds: [0, 2] },
    run: async (round, { role, seconds }) => restart(round, [await nodeBy(round, role)], "SIGTERM", seconds),
  },
  "a node pauses": {
    values: { role: ROLES, seconds: [2, 5, 8] },
    run: async (round, { role, seconds }) => pause(round, [await nodeBy(round, role)], seconds),
  },
  "the quorum is lost": {
    values: { survivor: ROLES, by: ["kill", "pause"], seconds: [2, 5, 8] },
    async run(round, { survivor, by, seconds }) {
      const others = (await round.site.byRole()).toSpliced(ROLES.indexOf(survivor), 1);
      await (by === "kill" ? restart(round, others, "SIGKILL", seconds) : pause(round, others, seconds));
    },
  },
  "the connections are cut": { run: ({ site }) => site.line.cut() },
};

const OF_WORKERS = {
  "all workers restart slowly": {
    values: { signal: ["SIGTERM", "SIGKILL"] },
    run: (round, { signal }) => restart(round, round.site.workers, signal, 9),
  },
  "a worker is restarted": {
    values: { signal: ["SIGTERM", "SIGKILL"] },
    run: (round, { signal }) => restart(round, [activeWorker(round)], signal, 0),
  },
  "a worker's node is killed": {
    values: { seconds: [0, 5] },
    async run(round, { seconds }) {
      const node = await round.site.nodeOf(activeWorker(round));
      // While another node is silent, fetchSockets() waits. So the worker has open calls when its link breaks.
      const other = (await round.site.byRole()).findLast((one) => one !== node);
      await pause(round, [other], 2);
      await restart(round, [node], "SIGKILL", seconds);
    },
  },
  "a worker is killed with its node": {
    values: { seconds: [2, 7] },
    async run(round, { seconds }) {
      const worker = activeWorker(round);
      await restart(round, [worker, await round.site.nodeOf(worker)], "SIGKILL", seconds);
    },
  },
};

const OF_TOKENS = {
  "the token route answers 502": {
    values: { seconds: [2, 4] },
    run: (round, { seconds }) => outage(round, "/token", 502, () => delay(seconds * 1000)),
  },
  "the token route drops connections": {
    values: { seconds: [2, 4] },
    run: (round, { seconds }) => outage(round, "/token", "drop", () => delay(seconds * 1000)),
  },
  "the JWKS is down while a node restarts": {
    values: { answer: [503, "drop"], role: ROLES, seconds: [3, 6] },
    run: (round, { answer, role, seconds }) =>
      outage(round, "/jwks", answer, async () => {
        await restart(round, [await nodeBy(round, role)], "SIGKILL", 0);
        await delay(seconds * 1000);
      }),
  },
  "the key rotates": { run: rotate },
  "the key rotates after an unknown kid": {
    async run(round) {
      await Promise.all(round.site.nodes.map(showUnknownKey));
      rotate(round);
    },
  },
  "the key rotates behind a stale cache": {
    values: { seconds: [3, 6] },
    async run(round, { seconds }) {
      round.provider.cached = round.provider.keys;
      rotate(round);
      await delay(seconds * 1000);
      round.provider.cached = undefined;
    },
  },
};

export const KINDS = { ...OF_NODES, ...OF_WORKERS, ...OF_TOKENS };

/** Yields faults without end. Each kind that fits `setup` comes once before any comes again. */
export function* drawFaults(setup, pick) {
  for (;;) {
    const left = Object.keys({ ...OF_NODES, ...(setup.application ? OF_WORKERS : OF_TOKENS) });
    while (left.length > 0) {
      const [kind] = left.splice(left.indexOf(pick(left)), 1);
      const values = Object.entries(KINDS[kind].values ?? {}).map(([name, choices]) => [name, pick(choices)]);
      yield { kind, values: Object.fromEntries(values) };
    }
  }
}
