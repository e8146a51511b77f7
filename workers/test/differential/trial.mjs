// Runs programs on the official system or on a release, and on ours, step by step, until the first difference.

import { forOfficial } from "./allowed.mjs";
import { differences } from "./compare.mjs";
import { corrected, forRelease, isAvoidedStep } from "./corrected.mjs";
import { Plan } from "./plan.mjs";
import { Player } from "./player.mjs";
import { printAction } from "./print.mjs";
import { System } from "./system.mjs";
import { Verdicts } from "./verdicts.mjs";
import { isWorker } from "./setups.mjs";

/** Like `Promise.all`, but nothing still runs after a failure. */
async function both(promises) {
  const results = await Promise.allSettled(promises);
  const failed = results.findIndex(({ status }) => status === "rejected");
  if (failed < 0) return results.map(({ value }) => value);
  const { reason } = results[failed];
  throw new Error(`${failed === 0 ? "the reference" : "the tested system"} has failed: ${reason.stack}`, {
    cause: reason,
  });
}

export class Trial {
  /** @type {System[]} the reference, and ours */
  #systems = [];
  #verdicts;
  steps = 0;
  /** @type {Record<string, number>} by kind */
  actionCounts = {};
  verdictCounts = { recipients: 0, reached: 0, none: 0 };

  /**
   * @param {import("./setups.mjs").Setup} setup
   * @param {string} [release] takes the place of the official system
   */
  constructor(setup, release) {
    this.setup = setup;
    this.release = release;
  }

  async start() {
    const reference = this.release ? this.setup : { ...this.setup, system: "official" };
    this.#systems = [new System(reference, this.release), new System(this.setup)];
    await both(this.#systems.map((system) => system.start()));
    if (!this.release) this.#verdicts = new Verdicts(this.#systems[1], this.verdictCounts);
  }

  /** @returns {Promise<{ report: string, steps: number } | undefined>} a failure, and the number of steps up to it */
  async run(program, maxSteps = Infinity) {
    if (this.#systems.length === 0) await this.start();
    const players = this.#systems.map((system) => new Player(system, program.delivery, this.#verdicts));
    const plan = new Plan(this.setup, program);
    const lines = [`With ${program.delivery} delivery in the main namespace:`];
    let steps = 0;
    let found = [];
    try {
      await this.#verdicts?.beginProgram();
      for (const step of [...program.first, ...program.steps].slice(0, maxSteps)) {
        steps += 1;
        const actions = plan.actionsOf(step);
        if (isAvoidedStep(actions, this.release, this.setup)) continue;
        lines.push(...actions.map((action) => `  ${printAction(action, this.setup)}`));
        if (actions.length > 0) found = await this.#compareStep(players, actions, plan);
        if (found.length > 0) break;
      }
      await both(players.map((player) => player.end()));
    } catch (error) {
      found.push(error.message, ...this.#systems[1].output);
      for (const player of players) player.abandon();
      await this.stop();
    }
    return found.length > 0 ? { report: [...lines, ...found].join("\n"), steps } : undefined;
  }

  async #compareStep([official, ours], actions, plan) {
    this.steps += 1;
    for (const kind of actions.map(({ kind, check }) => (check ? `${kind} with a check` : kind)))
      this.actionCounts[kind] = (this.actionCounts[kind] ?? 0) + 1;
    const rewritten = actions.map((action) =>
      this.release ? forRelease(action, this.release, this.setup) : forOfficial(action, plan),
    );
    const names = this.#systems.map(({ name }) => name);
    const compare = async ([expected, actual]) => [
      ...differences(corrected(expected, actions, this.release), actual, this.setup, names),
      ...((await this.#verdicts?.differences(actual, plan, actions)) ?? []),
    ];
    this.#verdicts?.beginStep();
    let observations = await both([official.play(rewritten), ours.play(actions)]);
    let found = await compare(observations);
    // A difference counts only if it outlasts a further barrier.
    if (found.length > 0) {
      observations = await both([official.settle(), ours.settle()]);
      found = await compare(observations);
    }
    plan.state = observations[0].sockets;
    if (!this.#verdicts) return found;
    const first = plan.connected.find(({ place }) => isWorker(this.setup, place));
    if (first && !this.#verdicts.hasSocket) await this.#verdicts.watchSocket(first.label, ours.idOf(first.label));
    return found;
  }

  async stop() {
    await Promise.all(this.#systems.splice(0).map((system) => system.stop()));
  }
}
