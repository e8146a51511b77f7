// The faults of whole machines. The victim has neither the leader nor Redis, unless `victim` says otherwise.

import { setTimeout as delay } from "node:timers/promises";

/** The time that `deploy` needs to copy and check its files on the next machine. */
const NEXT_MACHINE_MS = 5000;

const die = (host) => host.die();

async function reboot(host) {
  await host.stop("app");
  await host.stop("node");
  host.cut();
  await delay(5000);
  host.repair();
  await Promise.all([host.startNode(), host.startApp()]);
}

async function crashProcess(host) {
  const isRedis = host === host.site.redis;
  await host.programs[isRedis ? "redis" : "node"].stop("SIGKILL");
  await delay(1000);
  await (isRedis ? host.startRedis() : host.startNode());
}

const pause = (ms) => (host) => (host.signal("SIGSTOP"), delay(ms).then(() => host.signal("SIGCONT")));
const cut = (ms) => (host) => (host.cut(), delay(ms).then(host.repair));

async function deploy({ hosts }, isAppOnly) {
  for (const host of hosts) {
    if (!isAppOnly) {
      await host.stop("node");
      await host.startNode();
    }
    await host.stop("app");
    // A real application starts more slowly than its clients reconnect.
    await delay(2000);
    await host.startApp();
    await delay(NEXT_MACHINE_MS);
  }
}

const BOTH = ["official", "flotilla"];
const ALL = [...BOTH, "official-recovery", "flotilla-recovery"];

export const FAULTS = {
  death: { systems: ALL, inject: die },
  reboot: { systems: ALL, inject: reboot },
  "death-of-leader-or-redis": { systems: BOTH, victim: "centre", inject: die },
  "crash-of-leader-or-redis": { systems: BOTH, victim: "centre", inject: crashProcess },
  "death-after-app-deploy": { systems: BOTH, victim: "each", prepare: (site) => deploy(site, true), inject: die },
  "death-after-full-deploy": { systems: ["flotilla"], victim: "each", prepare: deploy, inject: die },
  "death-with-own-balancers": { systems: BOTH, balancer: "own", inject: die },
  "pause-2s": { systems: BOTH, inject: pause(2000) },
  "pause-4s": { systems: ALL, inject: pause(4000) },
  "pause-4s-of-leader-or-redis": { systems: BOTH, victim: "centre", inject: pause(4000) },
  "pause-8s": { systems: BOTH, inject: pause(8000) },
  "cut-2s-without-sticky-sessions": { systems: ["flotilla"], balancer: "round-robin", inject: cut(2000) },
  "cut-4s": { systems: ALL, inject: cut(4000) },
  "cut-4s-of-leader-or-redis": { systems: BOTH, victim: "centre", inject: cut(4000) },
  "cut-8s": { systems: BOTH, inject: cut(8000) },
  "slow-disks": {
    systems: BOTH,
    inject: ({ site }) => Promise.all(site.hosts.map(({ disk }) => disk.delaySyncs(0.2, () => delay(8000)))),
  },
};
