// The rule for the numbered ticks that a timer of each worker broadcasts, or emits on a socket object. No I/O and no clock.

import { roomsOf, troublesAround } from "./history.mjs";
import { MAX_AGE } from "./setups.mjs";

/**
 * Whether one node is part of all injected faults of nodes. A fault names a process, as in "n1-2", or links, as in "n1>n2,n2>n1".
 * @param {import("./history.mjs").Event[]} troubles
 */
function keepsQuorum(troubles) {
  const faults = troubles
    .filter(({ part, isLogged }) => part === "node" && !isLogged)
    .flatMap(({ name }) => name.split(",").map((/** @type {string} */ link) => link.match(/n\d+/g)));
  return (
    faults.length === 0 || faults[0].some((/** @type {string} */ node) => faults.every((nodes) => nodes.includes(node)))
  );
}

/** @type {import("./checks.mjs").Rules} */
export const TICK_RULES = {
  /** A socket gets the ticks of one process once and in their order, across all links and recoveries. */
  *ticked(story) {
    for (const { tab, ticks } of story.tabs.flatMap(({ sockets }) => sockets)) {
      const seen = new Set();
      /** @type {Map<string, number>} */
      const highest = new Map();
      for (const { process, number } of ticks) {
        const name = `tick ${number} of ${process}`;
        const before = highest.get(process) ?? 0;
        if (seen.has(name)) yield [tab.name, `got ${name} twice`];
        else if (number < before) yield [tab.name, `got ${name} after tick ${before}`];
        seen.add(name);
        highest.set(process, Math.max(number, before));
      }
    }
  },

  /** A socket misses no tick, unless its worker loses its placement keys. The last release has further exceptions. */
  *missedTick(story, { placement, releasedNodes, releasedWorkers }) {
    if (placement) return;
    for (const socket of story.tabs.flatMap(({ sockets }) => sockets)) {
      const decider = roomsOf(story, socket);
      const previous = new Map();
      for (const tick of socket.ticks.filter(({ at }) => at > socket.settled)) {
        const before = previous.get(tick.process);
        previous.set(tick.process, tick);
        if (!(tick.number > before?.number + 1)) continue;
        // A recovery delivers a tick this long after its emit.
        const from = Math.max(before.at - MAX_AGE, socket.settled + 0.001);
        const isForSocket = tick.process.includes("/");
        const isDue = isForSocket ? !releasedNodes && !releasedWorkers : decider("busy", from, tick.at)?.isIn;
        if (isDue && (!releasedNodes || keepsQuorum(troublesAround(story, before.at, tick.at))))
          yield [
            socket.tab.name,
            `lacks the ticks of ${tick.process} between ${before.number} and ${tick.number}`,
            { socket },
          ];
      }
    }
  },
};
