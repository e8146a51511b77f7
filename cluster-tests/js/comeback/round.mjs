// Runs one round: `node round.mjs SEED STEPS`. Each step has faults and actions, and then the checks.

import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { path } from "../../../workers/test/lib/cluster.mjs";
import { untilStatesAreEqual } from "../lib/states.mjs";
import { PATIENCE } from "../lib/until.mjs";
import { ACTIONS } from "./actions.mjs";
import { Backend } from "./backend.mjs";
import { AFTER_CALM, AFTER_WHOLE, ALWAYS, check, time } from "./checks.mjs";
import { FAULTS } from "./faults.mjs";
import { History, LINGER, read } from "./history.mjs";
import { KNOWN } from "./known.mjs";
import { Monitor } from "./monitor.mjs";
import { MONITORING_RULES } from "./monitoring-checks.mjs";
import { Provider } from "./provider.mjs";
import { choicesOf, drawAction, drawFaults, drawSetup } from "./seeds.mjs";
import { hasWorkers } from "./setups.mjs";
import { Site } from "./site.mjs";
import { Users } from "./users.mjs";

/** The pause between two actions, and how long they run before and after the faults. */
const [TICK, MARGIN] = [125, 700];

/** A tab counts as stuck by a known bug after this time. */
const STUCK = 10_000;

export class Round {
  history = new History();
  isAllReleased = process.env.RELEASED === "1";
  #ends = [];
  /** As in a test, but for the exit of this process. */
  hooks = { after: (end) => this.#ends.push(end) };
  #steps = 0;
  #knownBugs = new Set();

  /** @param {number} seed */
  constructor(seed) {
    Object.assign(this, { seed, setup: drawSetup(seed), directory: path(`../target/comeback-test/${seed}`) });
    if (this.isAllReleased) Object.assign(this.setup, { releasedNodes: true, releasedWorkers: hasWorkers(this.setup) || undefined });
    this.site = new Site(this);
    this.users = new Users(this);
    this.backend = new Backend(this);
    this.monitor = new Monitor(this);
  }

  /** Resolves to a summary. @param {number} steps */
  async run(steps) {
    const { history, hooks, backend } = this;
    history.add("step", { faults: [], origin: new Date(performance.timeOrigin), setup: this.setup });
    if (this.setup.tokens) this.provider = await new Provider(history).start(hooks);
    await this.site.start({ ...this.provider?.settings, ...(await backend.start(hooks)) });
    await this.users.start();
    this.#keepTabs();
    await this.#check();
    while (this.#steps < steps) await this.#step(this.#steps++, this.#steps === steps);
    // Users keep renewing their tokens, so this may take several attempts.
    await untilStatesAreEqual(this.site.nodes, this.site.patience);
    const count = (type) => history.events.filter((event) => event.type === type).length;
    const recoveries = read(history.events).tabs.flatMap(({ connections }) => connections.filter(({ isRecovered }) => isRecovered));
    const summary = `${count("call")} calls, ${count("receive")} deliveries, ${count("connect")} connects, ${recoveries.length} recoveries, ${count("logout")} logouts, ${count("published")} events of other clients, ${count("part")} parts of streams, ${count("tick")} ticks`;
    return [summary, ...this.#knownBugs].join("; known bug: ");
  }

  async #keepTabs() {
    for (;;) {
      const before = this.history.now();
      await delay(2 * TICK);
      if (this.history.now() - before > 1000) this.history.add("trouble", { part: "node", cause: "the machine has stalled" });
      this.site.readMarks();
      for (const tab of this.users.tabs) {
        tab.syncRooms();
        this.backend.lookUp(tab);
        this.backend.endQuietTime(tab);
      }
    }
  }

  async #step(step, isLast) {
    const faults = drawFaults(this.seed, this.setup, step);
    this.roles = await this.site.roles();
    const prepared = await Promise.all(faults.map(({ kind, values }) => FAULTS[kind].prepare?.(this, values)));
    this.history.add("step", { faults, isLast });
    this.site.setTicking(true);
    let turn = 0;
    const acting = setInterval(() => {
      const { kind, values } = drawAction(this.seed, this.setup, step, turn++);
      ACTIONS[kind].run(this, values);
    }, TICK);
    await Promise.all(faults.map(({ kind, values, after }, at) => delay(MARGIN + after * 1000).then(() => FAULTS[kind].run(this, values, prepared[at]))));
    await delay(MARGIN);
    clearInterval(acting);
    await this.site.untilWhole();
    this.site.setTicking(false);
    await this.#check();
  }

  async #check() {
    this.history.add("whole");
    await this.#until(AFTER_WHOLE);
    this.users.closeLostDevices();
    this.history.add("calm");
    for (const tab of this.users.tabs) tab.doubtRooms();
    await this.#until(AFTER_CALM);
    await this.monitor.read();
    await this.#until(MONITORING_RULES);
    this.#assert([]);
  }

  /** Waits until everybody has once been without a finding. Tokens expire all the time, so some tab may always be offline. */
  async #until(rules) {
    const began = this.history.now();
    let [waiting, lastReload] = [undefined, began];
    for (;;) {
      this.site.assertNoCrash();
      this.site.readMarks();
      const [story, now] = [read(this.history.events), this.history.now()];
      const findings = check(rules, story, this.setup).filter(({ who }) => !waiting || waiting.includes(who));
      if (findings.length === 0) return;
      waiting = findings.map(({ who }) => who);
      // Trouble that a busy machine causes is a further fault, so the time starts again.
      const since = Math.min(Math.max(lastReload, story.steps.at(-1).troubles.at(-1)?.at ?? 0), began + 2 * PATIENCE);
      if (findings.some(({ rule }) => now - since > PATIENCE + (["presence", "awaiting"].includes(rule) ? LINGER : 0))) this.#assert(findings);
      this.#probe(findings);
      for (const { who } of now - lastReload > STUCK ? findings.filter((finding) => this.#isKnown(finding, story)) : []) {
        this.users.reload(this.users.named(who));
        [waiting, lastReload] = [undefined, now];
      }
      // Frequent probes would keep a busy machine from catching up.
      await delay(Math.min(TICK + (now - began) / 4, 2000));
    }
  }

  /** Makes the calls that can end these findings. */
  #probe(findings) {
    const all = (field, ...rules) => new Set(findings.flatMap((finding) => (rules.includes(finding.rule) && finding[field]) || []));
    for (const who of all("who", "unheard")) this.users.named(who).ask("echo");
    for (const who of all("who", "stalled")) this.users.named(who).ask("stream");
    for (const room of all("room", "deaf")) this.backend.emit(room);
    for (const who of all("who", "presence")) if (!this.users.named(who)) this.backend.readMembers(who);
    if (findings.some(({ rule }) => rule in MONITORING_RULES)) void this.monitor.read();
    if (all("who", "misplaced").size === 0) return;
    for (const tab of this.users.tabs) tab.ask("echo");
    this.site.loadPages();
  }

  #isKnown(finding, story) {
    const bug = Object.keys(KNOWN).find((name) => KNOWN[name](finding, this.setup, story));
    return bug && this.#knownBugs.add(bug);
  }

  #assert(lasting) {
    const story = read(this.history.events);
    const broken = [...this.site.uncaughtErrors().map((error) => ({ rule: "uncaught", ...error })), ...check(ALWAYS, story, this.setup)];
    const findings = [...lasting, ...broken.filter((finding) => !this.#isKnown(finding, story))];
    const lines = findings.slice(0, 12).map(({ rule, who, text }) => `\n  ${rule}: ${who} ${text}`);
    if (findings.length > 0) throw new Error(`the checker has ${findings.length} findings:${lines.join("")}`);
  }

  /** @param {Error} error */
  report(error) {
    const { events } = this.history;
    const describe = ({ kind, values, after }) => `${after ? `${after} s later ` : ""}${kind} ${JSON.stringify(values)}`;
    return [
      `Seed ${this.seed} has failed at ${time(this.history.now())}: ${error.name === "Error" ? error.message : error.stack}`,
      `Set-up: ${choicesOf(this.setup).join(" ")}`,
      ...events.filter(({ faults }) => faults?.length).map(({ at, faults }) => `${time(at).padStart(10)}  ${faults.map(describe).join(", and ")}`),
      `Repeat: make comeback-test SEED=${this.seed} FAULTS=${this.#steps}${this.isAllReleased ? " RELEASED=1" : ""}`,
      `History and logs: ${this.directory}`,
    ].join("\n");
  }

  /** Ends all processes, and saves the history and the logs. */
  end() {
    for (const end of this.#ends) end();
    rmSync(this.directory, { recursive: true, force: true });
    this.site.saveLogs(this.directory);
    writeFileSync(join(this.directory, "history.jsonl"), this.history.events.map((event) => `${JSON.stringify(event)}\n`).join(""));
  }
}

const [seed, steps] = process.argv.slice(2).map(Number);
const round = new Round(seed);

function exit(code, text) {
  round.history.add("result", { text });
  console.log(text);
  process.exit(code);
}

process.on("exit", () => round.end()).on("uncaughtException", (error) => exit(1, round.report(error)));
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => exit(1, round.report(new Error(signal))));
exit(0, await round.run(steps));
