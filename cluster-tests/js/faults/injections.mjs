// How each kind of fault begins, and how it is repaired.

import { setTimeout as delay } from "node:timers/promises";

/** @typedef {(deployment: import("./site.mjs").Site, fault: import("./rows.mjs").Fault, during: () => Promise<void>) => Promise<void>} Injection */

/** `RestartSec` of the service. */
const RESTART_MS = 1000;

const nodesOf = ({ roles }, { parts }) => parts.map((role) => roles[role]);

async function withBlocks(deployment, isBlocked, rule, during) {
  const repair = await deployment.network.block(isBlocked, rule);
  await during();
  await repair();
}

/** Each function keeps the fault until `during` resolves. @satisfies {Record<string, Injection>} */
export const INJECTIONS = {
  links(deployment, { parts, rule }, during) {
    const { roles } = deployment;
    const isBlocked = ({ from, to }) => parts.some(([one, other]) => from === roles[one] && to === roles[other]);
    return withBlocks(deployment, isBlocked, rule, during);
  },

  /** The worker of the node cannot reach that node, but all others. */
  workerLink(deployment, { parts: [role], rule }, during) {
    return withBlocks(deployment, ({ from, to }) => from.role === role && to === deployment.roles[role], rule, during);
  },

  async kill(deployment, fault, during) {
    const [node] = nodesOf(deployment, fault);
    await node.stop("SIGKILL");
    await during();
    node.start();
  },

  async pause(deployment, fault, during) {
    for (const { process } of nodesOf(deployment, fault)) process.child.kill("SIGSTOP");
    await during();
    for (const { process } of nodesOf(deployment, fault)) process.child.kill("SIGCONT");
  },

  /** The node stands still for 1 s of each 1.2 s. */
  async stutter(deployment, fault, during) {
    const [node] = nodesOf(deployment, fault);
    let lasts = true;
    during().finally(() => (lasts = false));
    while (lasts) await node.pause(1).then(() => delay(200));
  },

  async syncs(deployment, fault, during) {
    const lasting = during();
    await Promise.all(
      nodesOf(deployment, fault).map(({ machine }) => machine.delaySyncs(fault.seconds, () => lasting)),
    );
  },

  /** A node with a full disk exits, and systemd starts it again and again. */
  async fullDisk(deployment, fault, during) {
    const [node] = nodesOf(deployment, fault);
    let isFull = true;
    async function supervise() {
      while (isFull) {
        node.process.mayFail = true;
        await delay(RESTART_MS);
        if (isFull && node.process.child.exitCode !== null) node.start();
      }
    }
    supervise();
    await node.machine.fillDisk(() => during().finally(() => (isFull = false)));
    // The newest process may still end from a write before the repair.
    await node.stop("SIGKILL");
    node.start();
  },
};
