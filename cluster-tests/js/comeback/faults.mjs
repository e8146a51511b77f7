// The temporary faults.

import { setTimeout as delay } from "node:timers/promises";
import { returnLate, stallBriefly, wakeWorkerLast } from "./link-faults.mjs";
import { newKey, sign } from "./provider.mjs";
import { assertNobodyIsClosed, connectIdle, untilServed } from "./serving.mjs";
import { hasWebhook, hasWorkers } from "./setups.mjs";
import { breakLogins, crashWorkers, holdHandshakes, killNode } from "./user-faults.mjs";

/**
 * @typedef {object} Kind
 * @property {(setup: import("./setups.mjs").Setup) => unknown} [fits] whether the set-up allows it
 * @property {Record<string, unknown[]>} [values] the seed picks one of each list for `run`
 * @property {number} [weight] how often it is drawn as an action, or as the second fault of a step. The default is 1
 * @property {boolean} [isAlone] whether its step has no second fault
 * @property {boolean} [isRecent] whether the oldest seeds of seeds.mjs leave it out
 * @property {(round: import("./round.mjs").Round, values: any) => unknown} [prepare] runs before the faults of the step. `run` gets its result
 * @property {(round: import("./round.mjs").Round, values: any, prepared?: any) => unknown} run for a fault, resolves when the fault is over
 */

const node = ["leader", "follower", "otherFollower"];
const signal = ["SIGTERM", "SIGKILL"];
const hasTokens = ({ tokens }) => tokens;

const wait = (seconds) => delay(seconds * 1000);
const restart = (services, signal, seconds) => Promise.all(services.map((service) => service.restart(signal, seconds)));

/** The peers of a dead machine get a reset only when it is back. */
const dieSilently = (service, seconds) =>
  service.inject("SIGKILL", async () => {
    service.process.child.kill("SIGSTOP");
    await wait(seconds);
    await service.stop("SIGKILL");
    service.start();
  });

/** The provider's faults begin with a cut, so that each client needs a token while they last. */
async function outage({ site, provider }, path, answer, during) {
  provider.outages.set(path, answer);
  site.cutClients();
  await during();
  provider.outages.delete(path);
}

function rotate({ site, provider }) {
  provider.rotate();
  site.cutClients();
}

/** These faults are never the second of a step: two of them could take the quorum, and wait for each other. */
const LASTING = { weight: 0 };

/** After these seconds, a node that is cut off has no lease. */
const LEASE = 4;

/** Longer than a node needs to give up on its disk and close its clients. */
const LONG_HANG = 15;

const sickNode = ["leader", "follower", "workersNode"];
const rule = ["dropped", "refused"];
const nodeIn = ({ roles }, role) => roles[role] ?? roles.otherFollower;

const delaySyncs = (node, seconds, during) => node.inject(`syncs of ${seconds} s`, () => node.machine.delaySyncs(seconds, during));

/** Lets the fault happen between the handshakes of some guests and their CONNECTs. @param {Kind} kind @returns {Kind} */
const beforeConnects = (kind) => ({
  ...kind,
  prepare: holdHandshakes,
  async run(round, values, connectGuests) {
    await kind.run(round, values);
    await connectGuests?.();
  },
});

/** The pairs for `Site.block`. */
const directions = (one, other, way) => ({ both: [[one, other], [other, one]], out: [[one, other]], in: [[other, one]] })[way];
const way = ["both", "out", "in"];

/** `roles` has the nodes and the worker as they were before the step. @type {Record<string, Kind>} */
export const FAULTS = {
  "a node is killed": {
    values: { node, seconds: [0, 2, 5] },
    prepare: (round, { node }) => hasWorkers(round.setup) && connectIdle(round, round.roles[node]).then(({ id }) => id),
    run: (round, { node, seconds }, socket) => killNode(round, round.roles[node], seconds, socket),
  },
  "a node is restarted": {
    values: { node, seconds: [0, 2], thenRebalance: [false, true] },
    async run({ site, roles }, { node, seconds, thenRebalance }) {
      await roles[node].restart("SIGTERM", seconds);
      if (thenRebalance) await site.rebalance();
    },
  },
  "a node pauses": {
    values: { node, seconds: [2, 5, 9] },
    run: ({ roles }, { node, seconds }) => roles[node].pause(seconds),
  },
  "a node is cut off": {
    values: { node, seconds: [2, 5, 9] },
    run: ({ site, roles }, { node, seconds }) => site.partition([roles[node]], site.without(roles[node]), seconds),
  },
  "a follower loses its link to the leader": {
    values: { seconds: [2, 5, 9], way, rule },
    run: ({ site, roles }, { seconds, way, rule }) => site.block(directions(roles.follower, roles.leader, way), rule, seconds),
  },
  "the quorum is lost": {
    values: { survivor: node, by: ["kill", "pause", "partition"], seconds: [2, 5, 8] },
    run({ site, roles }, { survivor, by, seconds }) {
      const majority = site.without(roles[survivor]).slice(0, Math.ceil(site.nodes.length / 2));
      if (by === "partition") return site.partition(majority, site.nodes, seconds);
      return by === "kill" ? restart(majority, "SIGKILL", seconds) : Promise.all(majority.map((node) => node.pause(seconds)));
    },
  },
  // Clients that move during another fault make two nodes speak of one socket.
  "the connections are cut": { weight: 5, run: ({ site }) => site.cutClients() },

  "a disk is slow": {
    ...LASTING,
    values: { node: sickNode, sync: [0.2, 0.5, 5], seconds: [3, 10] },
    async run(round, { node, sync, seconds }) {
      const sick = nodeIn(round, node);
      const idle = await connectIdle(round, sick);
      await delaySyncs(sick, sync, () => wait(seconds).then(() => untilServed(round, idle)));
    },
  },
  "a disk hangs": {
    ...LASTING,
    values: { node: sickNode },
    async run(round, { node }) {
      const sick = nodeIn(round, node);
      const idle = await connectIdle(round, sick);
      await delaySyncs(sick, Infinity, async () => {
        // At first, the node still serves from its memory.
        await round.site.until(`an unready ${sick.id}`, async () => !(await sick.status()).ready, () => sick.status());
        await untilServed(round, idle);
      });
    },
  },
  "all disks hang": {
    ...LASTING,
    isAlone: true,
    run: (round) => assertNobodyIsClosed(round, () => Promise.all(round.site.nodes.map((node) => delaySyncs(node, Infinity, () => wait(LONG_HANG))))),
  },
  "a link to the leader stays cut": {
    ...LASTING,
    values: { node: ["follower", "workersNode"], way, rule },
    async run(round, { node, way, rule }) {
      const { leader, follower } = round.roles;
      const sick = nodeIn(round, node) === leader ? follower : nodeIn(round, node);
      const idle = await connectIdle(round, sick);
      await round.site.block(directions(sick, leader, way), rule, LEASE, () => untilServed(round, idle));
    },
  },
  "a link between followers stays cut": {
    ...LASTING,
    values: { way, rule },
    async run(round, { way, rule }) {
      const { follower, otherFollower } = round.roles;
      const idle = await connectIdle(round, follower);
      await round.site.block(directions(follower, otherFollower, way), rule, LEASE, () => untilServed(round, idle));
    },
  },
  "a node stays isolated": {
    ...LASTING,
    fits: ({ isolation }) => isolation,
    values: { node: sickNode },
    async run(round, { node }) {
      const sick = nodeIn(round, node);
      const idle = await connectIdle(round, sick);
      await round.site.partition([sick], round.site.nodes, LEASE, () => untilServed(round, idle));
    },
  },
  "a clock is wrong": {
    ...LASTING,
    values: { node: sickNode, offset: [-600, 7200], seconds: [3, 8] },
    run(round, { node, offset, seconds }) {
      const sick = nodeIn(round, node);
      return sick.machine.shiftClock(offset, async () => {
        await wait(seconds);
        // This client connects during the fault, so the node must accept a new token.
        await untilServed(round, await connectIdle(round, sick));
      });
    },
  },
  "a power cut tears a write": {
    values: { node, sectors: [1, 9] },
    run: ({ roles }, { node, sectors }) => roles[node].restart("SIGKILL", 0, () => roles[node].machine.tearWrite(sectors)),
  },

  "all workers restart slowly": beforeConnects({ fits: hasWorkers, values: { signal }, run: ({ site }, { signal }) => restart(site.workers, signal, 9) }),
  "a worker is restarted": beforeConnects({ fits: hasWorkers, values: { signal }, run: ({ roles }, { signal }) => roles.worker.restart(signal, 0) }),
  "a worker pauses": { fits: hasWorkers, values: { seconds: [2, 9] }, run: ({ roles }, { seconds }) => roles.worker.pause(seconds) },
  "a worker's node is killed": {
    fits: hasWorkers,
    values: { seconds: [0, 5] },
    async run({ roles: { workersNode, follower, otherFollower } }, { seconds }) {
      // While another node is silent, fetchSockets() waits. So the worker has open calls when its link breaks.
      await (workersNode === follower ? otherFollower : follower).pause(2);
      await workersNode.restart("SIGKILL", seconds);
    },
  },
  "a worker is killed with its node": {
    fits: hasWorkers,
    values: { seconds: [2, 7] },
    run: ({ roles }, { seconds }) => restart([roles.worker, roles.workersNode], "SIGKILL", seconds),
  },
  // The first worker runs on the machine of the first node, and so on. Its link can lead to any node.
  "a machine fails": {
    ...LASTING,
    fits: hasWorkers,
    values: { how: ["pauses", "dies", "reboots"], seconds: [2, 7] },
    async run({ site, roles: { worker } }, { how, seconds }) {
      const programs = [worker, site.nodes[site.workers.indexOf(worker)]];
      if (how === "reboots") return restart(programs, "SIGTERM", seconds);
      await Promise.all(programs.map((program) => (how === "dies" ? dieSilently(program, seconds) : program.pause(seconds))));
    },
  },
  "a machine stalls within the grace": {
    ...LASTING,
    isRecent: true,
    fits: ({ stallGrace }) => stallGrace,
    values: { node: sickNode, how: ["pause", "cut"], seconds: [3, 4, 4.8] },
    run: (round, { node, how, seconds }) => stallBriefly(round, nodeIn(round, node), how, seconds),
  },
  "a node returns after its worker has left": { ...LASTING, isRecent: true, fits: hasWorkers, values: { from: ["a hung disk", "a lost quorum"] }, run: returnLate },
  "a worker wakes after its node": { ...LASTING, isRecent: true, fits: hasWorkers, run: wakeWorkerLast },
  "the last worker crashes": beforeConnects({ ...LASTING, isAlone: true, fits: hasWorkers, run: crashWorkers }),
  "the logins of a worker are broken": {
    ...LASTING,
    isAlone: true,
    // A placement key stays with its broken worker.
    fits: ({ workers, placement }) => workers > 1 && !placement,
    values: { how: ["fail", "hang"] },
    run: breakLogins,
  },

  "the backend is slow": {
    fits: hasWebhook,
    values: { latency: [1, 11], seconds: [3, 6] },
    run: ({ backend }, { latency, seconds }) => backend.disturb({ latency }, seconds),
  },
  "the backend fails": {
    fits: hasWebhook,
    values: { when: ["before", "after"], answer: [500, "drop"], seconds: [3, 6] },
    run: ({ backend }, { when, answer, seconds }) => backend.disturb({ [when]: answer }, seconds),
  },

  "the token route fails": {
    fits: hasTokens,
    values: { answer: [502, "drop"], seconds: [2, 4] },
    run: (round, { answer, seconds }) => outage(round, "/token", answer, () => wait(seconds)),
  },
  "the JWKS is down while a node restarts": {
    fits: hasTokens,
    values: { answer: [503, "drop"], node, seconds: [3, 6] },
    run: (round, { answer, node, seconds }) => outage(round, "/jwks", answer, () => round.roles[node].restart("SIGKILL", 0).then(() => wait(seconds))),
  },
  "the key rotates after an unknown kid": {
    fits: hasTokens,
    async run(round) {
      const token = await sign(newKey(), "old tab", 600);
      await Promise.all(round.site.nodes.map(({ url }) => round.users.visit(url, token)));
      rotate(round);
    },
  },
  "the key rotates": {
    fits: hasTokens,
    values: { secondsOfStaleCache: [0, 3, 6] },
    async run(round, { secondsOfStaleCache }) {
      round.provider.cached = round.provider.keys;
      rotate(round);
      await wait(secondsOfStaleCache);
      round.provider.cached = undefined;
    },
  },
};
