// Restarts and pauses a program, and notices its crashes.

import { setTimeout as delay } from "node:timers/promises";

/** One program in its successive processes. */
export class Service {
  processes = [];
  #signalled = new Set();
  #lastFault = Promise.resolve();
  #spawn;
  #onFault;

  /**
   * @param {string} id
   * @param {(name: string) => import("./cluster.mjs").Process} spawn gets a name that no earlier process had
   * @param {(name: string, cause: string) => void} [onFault] runs before each fault
   */
  constructor(id, spawn, onFault) {
    this.id = id;
    this.#spawn = spawn;
    this.#onFault = onFault;
    this.#start();
  }

  get process() {
    return this.processes.at(-1);
  }

  #start() {
    const name = `${this.id}-${this.processes.length + 1}`;
    this.processes.push(Object.assign(this.#spawn(name), { name }));
  }

  /** Runs `fault` after the earlier faults of this program have ended. */
  inject(cause, fault) {
    this.#lastFault = this.#lastFault.then(() => {
      this.#onFault?.(this.process.name, cause);
      return fault();
    });
    return this.#lastFault;
  }

  /** @param {string} signal @param {number} seconds @param {() => void} [whileDown] */
  restart(signal, seconds, whileDown) {
    return this.inject(signal, async () => {
      this.#signalled.add(this.process);
      await this.process.stop(signal);
      whileDown?.();
      await delay(seconds * 1000);
      this.#start();
    });
  }

  pause(seconds) {
    return this.inject("SIGSTOP", async () => {
      this.process.child.kill("SIGSTOP");
      await delay(seconds * 1000);
      this.process.child.kill("SIGCONT");
    });
  }

  /** Describes each process that has ended by itself or with an error. */
  crashes() {
    return this.processes.flatMap((running) => {
      const { exitCode, signalCode } = running.child;
      const end = exitCode ?? signalCode;
      const hasCrashed = exitCode > 0 || (end !== null && !this.#signalled.has(running));
      return hasCrashed ? `${running.name} has crashed with ${end}:\n${running.output.slice(-1500)}` : [];
    });
  }
}
