// One round: starts a site and its users, runs faults one after the other, and checks the users after each.

import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { path } from "../../../workers/test/lib/cluster.mjs";
import { PATIENCE, until } from "../lib/until.mjs";
import { Backend, QUIET } from "./backend.mjs";
import { missing, violations } from "./checks.mjs";
import { KINDS, drawFaults, picker } from "./faults.mjs";
import { Provider } from "./provider.mjs";
import { START_PATIENCE, Site } from "./site.mjs";
import { startUsers } from "./users.mjs";

/** A client that recovers needs no verdict of a worker, so only rounds without recovery show what new clients get. */
export const SETUPS = {
  push: { hasRecovery: true },
  node: { application: "chat.cjs", workers: 2, hasRecovery: true },
  python: { application: "chat.py", workers: 1 },
  standby: { application: "chat.cjs", workers: 2, settings: { "gateway.placement": "single" } },
};

/** All that the seed decides. */
export function plan(name, seed) {
  const pick = picker(`${name} ${seed}`);
  return { balancerMode: pick(["tcp", "http"]), faults: drawFaults(SETUPS[name], pick) };
}

export class Round {
  site = new Site();
  users = [];
  /** The times `from` and `to` of each SIGSTOP. */
  pauses = [];
  #began = Date.now();
  #history = [];
  #faults = 0;

  constructor(name, seed) {
    Object.assign(this, { name, seed }, plan(name, seed));
  }

  log = (text) => this.#history.push({ at: Date.now(), text });

  time = (at) => `${((at - this.#began) / 1000).toFixed(1)} s`;

  describe = ({ id, route, room, sent, confirmed }) =>
    `note ${id} (to ${room} by ${route}, sent at ${this.time(sent)}, confirmed ${confirmed ? `at ${this.time(confirmed)}` : "never"})`;

  /** Runs `count` faults, and further ones until `minutes` have passed. */
  async run(t, { count = 1, minutes = 0 }) {
    try {
      await this.#start(t);
      while (this.#faults < count || Date.now() < this.#began + minutes * 60_000) await this.#fault(this.faults.next().value);
      await this.#finish();
      t.diagnostic(this.#summary());
    } catch (error) {
      throw this.#report(error);
    } finally {
      this.backend?.stop();
      await this.site.stop();
    }
  }

  async #start(t) {
    this.log(`start at ${new Date(this.#began).toISOString()}, with the balancer in ${this.balancerMode} mode`);
    const setup = SETUPS[this.name];
    if (!setup.application) this.provider = await new Provider().start(t);
    await this.site.start(t, { settings: this.provider?.settings, ...setup }, this.balancerMode);
    this.users = startUsers(t, this.site, setup.hasRecovery, this.provider);
    const starting = () => this.users.filter(({ client, history }) => !client && history.length === 0).map(({ name }) => name);
    await until("the start of all clients", () => starting().length === 0, starting, START_PATIENCE);
    this.backend = new Backend(this.site, this.users);
    await this.#untilAllAreBack();
  }

  async #fault({ kind, values }) {
    this.log(`fault ${++this.#faults}: ${kind} ${JSON.stringify(values)}`);
    await KINDS[kind].run(this, values);
    await this.site.untilWhole();
    this.log("the fault has passed");
    await this.#untilAllAreBack();
  }

  async #finish() {
    const { backend } = this;
    backend.beginLastNotes();
    await this.#untilEach((user) => backend.lacksLastNote(user).map((route) => `gets no note by ${route} after the last fault`));
    backend.stopSending();
    const open = () => backend.notes.filter(({ route, confirmed }) => route !== "application" && !confirmed);
    await this.#untilEach((user) => open().filter(({ users }) => users.includes(user)).map((note) => `waits for ${this.describe(note)}`));
    await this.#untilAllAreBack();
  }

  /** Waits until each user is connected, and has the notes that are confirmed now. */
  async #untilAllAreBack() {
    const now = Date.now();
    await this.#untilEach((user) => [
      ...(user.isConnected ? [] : [user.client?.active === false ? "has stopped trying to connect" : "is not connected"]),
      ...(user.isConnected && !user.socket.from ? ["is connected, but not in its room"] : []),
      ...missing(user, this.backend.notes, now).map((note) => `lacks ${this.describe(note)}`),
    ]);
    this.log("all users are back");
  }

  /** Waits until `lacks` has been empty once for each user. Tokens expire all the time, so some user may always be away. */
  async #untilEach(lacks) {
    const giveUp = Date.now() + PATIENCE;
    let waiting = this.users;
    while (waiting.length > 0) {
      await delay(200);
      waiting = waiting.filter((user) => lacks(user).length > 0);
      const refused = this.backend.notes.find(({ refusal }) => refusal);
      if (refused) throw new Error(`push has answered ${refused.refusal} to ${this.describe(refused)}`);
      const isFinal = this.site.crashes().length > 0 || this.users.some((user) => violations(user, this).length > 0);
      if (isFinal || (waiting.length > 0 && Date.now() > giveUp)) {
        const error = new Error(isFinal ? "a guarantee is broken" : `users have waited for ${PATIENCE} ms`);
        throw Object.assign(error, { lacks: (user) => (waiting.includes(user) && !isFinal ? lacks(user) : []) });
      }
    }
  }

  #summary() {
    const absences = this.users.flatMap((user) => (user.canRecover ? user.absences : []));
    const recovered = absences.filter(({ isRecovered }) => isRecovered).length;
    const { notes } = this.backend;
    const afterQuiet = this.users.flatMap((user) => {
      const own = notes.filter(({ users }) => users.includes(user));
      const isMissed = ({ sent }) => user.absences.some(({ left, back, isRecovered }) => isRecovered && left <= sent && sent <= back);
      return own.filter((note, at) => note.sent - own[at - 1]?.sent > QUIET && isMissed(note));
    });
    return (
      `${this.#faults} faults, ${notes.length} notes, ${this.users.flatMap((user) => user.absences).length} reconnects, ` +
      `${recovered} recoveries (${afterQuiet.length} with a note after the quiet time), ${absences.length - recovered} absences beyond max_age`
    );
  }

  /** Saves the logs, and returns an error with the whole story. */
  #report(error) {
    const lines = (history) => history.map(({ at, text }) => `  ${this.time(at).padStart(8)}  ${text}`);
    const directory = path(`../target/comeback-test/${this.name}-${this.seed}`);
    rmSync(directory, { recursive: true, force: true });
    this.site.saveLogs(directory);
    writeFileSync(join(directory, "users.log"), this.users.flatMap(({ name, history }) => [name, ...lines(history)]).join("\n"));
    const users = this.users.flatMap((user) => {
      const found = [...(this.backend ? violations(user, this) : []), ...(error.lacks?.(user) ?? [])];
      const more = found.length > 5 ? [`has ${found.length - 5} more problems`] : [];
      return found.length > 0 ? [...[...found.slice(0, 5), ...more].map((text) => `${user.name} ${text}`), ...lines(user.history.slice(-6))] : [];
    });
    const report = [
      `at ${this.time(Date.now())}: ${error.message}`,
      `The same faults: make comeback-test SETUP=${this.name} SEED=${this.seed} FAULTS=${this.#faults}`,
      ...lines(this.#history),
      ...this.site.crashes(),
      ...users,
      `Logs: ${directory}`,
    ];
    return new Error(report.join("\n"), error.lacks ? {} : { cause: error });
  }
}
