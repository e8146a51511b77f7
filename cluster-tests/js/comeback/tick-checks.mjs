// The rule for the numbered ticks that a timer of each worker broadcasts. No I/O and no clock.

/** @type {import("./checks.mjs").Rules} */
export const TICK_RULES = {
  /** A socket gets the ticks of one process once and in their order, across all links and recoveries. A fault may lose some. */
  *ticked({ tabs }) {
    for (const { tab, ticks } of tabs.flatMap(({ sockets }) => sockets)) {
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
};
