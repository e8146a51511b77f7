// The loads. All but `double` are about 30 s of work, which is more than `gateway.worker_timeout`.

import { setTimeout as delay } from "node:timers/promises";

const WORK_MS = 30_000;

/** Calls `send` so many times within `duration`, also if timers are late. */
async function pace(count, duration, send) {
  const began = Date.now();
  for (let sent = 0; sent < count; await delay(100)) {
    const due = count * Math.min(1, (Date.now() - began) / duration);
    while (sent < due) send(sent++);
  }
}

/**
 * `ms` is the time of one handler, and `bytes` the size of an event. `run` gets the number of handlers that the
 * application can finish in a millisecond.
 * @type {Record<string, {ms: number, bytes?: number, run(crowd: import("./crowd.mjs").Crowd, capacity: number): Promise<void>}>}
 */
export const LOADS = {
  burst: { ms: 50, run: (crowd, capacity) => pace(capacity * WORK_MS, 500, (turn) => crowd.send(turn)) },
  double: { ms: 100, run: (crowd, capacity) => pace(2 * capacity * 60_000, 60_000, (turn) => crowd.send(turn)) },
  // One process gets 80 MB, and more events than a Rust client may have in unfinished handlers.
  flood: { ms: 12, bytes: 32_000, run: (crowd) => pace(WORK_MS / 12, 2000, () => crowd.send(0)) },
  logins: { ms: 400, run: (crowd, capacity) => pace(capacity * WORK_MS, 500, () => crowd.open(crowd.load.ms)) },
};
