// Restarts and pauses a program, and notices its crashes.

import { EventEmitter } from "node:events";
import { setTimeout as delay } from "node:timers/promises";

/** One program in its successive processes. Emits `start` with each process, and `fault` with its name and a cause. */
export class Service extends EventEmitter {
  processes = [];
  #signalled = new Set();
  #lastFault = Promise.resolve();
  #hasEnded = false;
  #spawn;
  #patience;

  /**
   * @param {string} id
   * @param {(name: string) => import("./cluster.mjs").Process} spawn gets a name that no earlier process had
   * @param {number} patience for the end of a process
   */
  constructor(id, spawn, patience) {
    super();
    this.id = id;
    this.#spawn = spawn;
    this.#patience = patience;
  }

  get process() {
    return this.processes.at(-1);
  }

  get output() {
    return this.process.output;
  }

  /** False from the call of `stop` on. */
  get isRunning() {
    return !this.#signalled.has(this.process);
  }

  until(...args) {
    return this.process.until(...args);
  }

  start() {
    if (this.#hasEnded) return;
    const name = `${this.id}-${this.processes.length + 1}`;
    this.processes.push(Object.assign(this.#spawn(name), { name }));
    this.emit("start", this.process);
  }

  stop(signal) {
    this.#signalled.add(this.process);
    return this.process.stop(signal, this.#patience);
  }

  /** Kills the program for good, also in the middle of a restart. */
  end() {
    this.#hasEnded = true;
    this.process?.child.kill("SIGKILL");
  }

  /** Runs `fault` after the earlier faults of this program have ended. */
  inject(cause, fault) {
    this.#lastFault = this.#lastFault.then(() => {
      this.emit("fault", this.process.name, cause);
      return fault();
    });
    return this.#lastFault;
  }

  /** @param {string} signal @param {number} seconds @param {() => void} [whileDown] */
  restart(signal, seconds, whileDown) {
    return this.inject(signal, async () => {
      await this.stop(signal);
      whileDown?.();
      await delay(seconds * 1000);
      this.start();
    });
  }

  pause(seconds) {
    return this.inject("SIGSTOP", async () => {
      this.process.child.kill("SIGSTOP");
      await delay(seconds * 1000);
      this.process.child.kill("SIGCONT");
    });
  }

  /** Describes each process that has ended by itself or with an error, unless it has `mayFail`. */
  crashes() {
    return this.processes.flatMap((running) => {
      const { exitCode, signalCode } = running.child;
      const end = exitCode ?? signalCode;
      const hasCrashed = exitCode > 0 || (end !== null && !this.#signalled.has(running));
      return hasCrashed && !running.mayFail
        ? `${running.name} has crashed with ${end}:\n${running.output.slice(-1500)}`
        : [];
    });
  }
}
