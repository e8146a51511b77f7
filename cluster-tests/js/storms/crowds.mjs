// Starts and commands the processes that hold the clients of a benchmark.

import { fork } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { trackStart } from "../../../workers/test/lib/starts.mjs";
import { portOf, range } from "./setups.mjs";

const FILES = Number(/Max open files\s+(\d+)/.exec(readFileSync("/proc/self/limits", "utf8"))[1]);
/** The most clients of one process. */
export const MAX_CROWD = Math.min(18_000, Math.floor(FILES * 0.9));

export class Crowds {
  #processes;

  /** @param {number} total @param {object} options of a `LightClient` @param {boolean} hasTokens */
  constructor(total, options, hasTokens) {
    const processes = Math.ceil(total / MAX_CROWD);
    const share = Math.ceil(total / processes);
    this.#processes = range(processes).map((at) => {
      const first = at * share;
      const count = Math.min(share, total - first);
      return trackStart(
        fork(new URL("crowd.mjs", import.meta.url), [JSON.stringify({ first, count, options, hasTokens })]),
      );
    });
  }

  /**
   * @param {"paced" | "storm"} command @param {object[]} nodes
   * @returns {Promise<(key: "recovered" | "failed" | "refused") => number>} the sum of a counter over all processes
   */
  async ask(command, nodes) {
    const results = await Promise.all(
      this.#processes.map(async (crowd) => {
        crowd.send({ command, ports: nodes.map(portOf) });
        const [result] = await Promise.race([once(crowd, "message"), once(crowd, "exit")]);
        if (typeof result !== "object" || !result) throw new Error("a process of clients has ended");
        return result;
      }),
    );
    return (key) => results.reduce((sum, result) => sum + result[key], 0);
  }

  /** Ends all connections at once. */
  kill() {
    for (const crowd of this.#processes) crowd.kill("SIGKILL");
  }
}
