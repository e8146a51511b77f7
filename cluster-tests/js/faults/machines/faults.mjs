// The faults of whole machines. The victim has neither the leader nor Redis, unless `victim` says otherwise.

import { setTimeout as delay } from "node:timers/promises";

const LONG_LEASE = { "cluster.lease": "8s" };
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

const pause = (ms) => (host) => (host.signal("SIGSTOP"), delay(ms).then(() => host.signal("SIGCONT")));
const cut = (host) => (host.cut(), delay(3500).then(host.repair));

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
  "death-after-app-deploy": { systems: BOTH, victim: "each", prepare: (site) => deploy(site, true), inject: die },
  "death-after-full-deploy": { systems: ["flotilla"], victim: "each", prepare: deploy, inject: die },
  "pause-2s": { systems: BOTH, inject: pause(2000) },
  "pause-2s-of-leader-or-redis": { systems: BOTH, victim: "centre", inject: pause(2000) },
  "cut-3.5s": { systems: BOTH, inject: cut },
  "slow-disks": {
    systems: BOTH,
    inject: ({ site }) => Promise.all(site.hosts.map(({ disk }) => disk.delaySyncs(0.2, () => delay(8000)))),
  },
  "lease-8s-cut-3.5s": { systems: ["flotilla"], settings: LONG_LEASE, inject: cut },
  "lease-8s-death": { systems: ["flotilla"], settings: LONG_LEASE, inject: die },
};
