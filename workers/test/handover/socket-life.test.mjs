// Plays the table of phases, endings and effects against each worker library. The node is scripted.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster, path, until } from "../lib/cluster.mjs";
import { connectFrame } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";
import { EFFECTS, LIBRARIES, ROWS } from "./socket-life/table.mjs";

const STAGES = { new: 0, unserved: 1, recovered: 2, "taken over": 2 };
const LIFE_FRAMES = ["admit", "accept", "refuse", "close", "disconnect"];

/** The node's side of one worker. Each link has a further socket, whose events control the application. */
class Player {
  #links = [];
  #lastNumber = 0;
  #control;

  constructor(node) {
    this.node = node;
  }

  get #frames() {
    return this.#links.flatMap(({ frames }) => frames);
  }

  #send(...frames) {
    this.#links.at(-1).send(...frames);
  }

  async link(placement) {
    this.#links.push(await this.node.link({ max_data_bytes: 10_000, placement }));
    this.#control = this.#connect({});
    await this.#steps.open(this.#control);
  }

  #connect({ origin = "new", auth, remote, id, check }) {
    const s = ++this.#lastNumber;
    const recovery = origin === "recovered" && { pid: "pid", offset: "1" };
    this.#send(connectFrame(s, { id, stage: STAGES[origin], remote, auth: { ...auth, ...recovery }, check }));
    return s;
  }

  #until(what, isWanted) {
    return until(
      what,
      () => this.#frames.find(isWanted),
      () => this.#frames.slice(-10),
    );
  }

  /** Also waits until the worker has handled all frames so far. */
  async #reasons(s) {
    const ack = ++this.#lastNumber;
    this.#send(["event", this.#control, ["reasons", `s${s}`], 0, ack]);
    const [, , [reasons]] = await this.#until("an ack", (frame) => frame[0] === "ack" && frame[4] === ack);
    return reasons.join();
  }

  #effects(s) {
    const text = JSON.stringify(this.#frames);
    return EFFECTS.filter((effect) => text.includes(`"${effect}@s${s}"`));
  }

  #steps = {
    verdict: (s) => this.#until("a verdict", ([kind, number]) => ["accept", "refuse"].includes(kind) && number === s),
    connected: (s) => this.#send(["connected", s]),
    open: (s) => this.#steps.verdict(s).then(() => this.#steps.connected(s)),
    act: (s) => this.#send(["event", this.#control, ["act", `s${s}`], 0, 0]),
    leave: (s) => this.#send(["event", s, ["leave"], 0, 0]),
    disconnected: (s) => this.#send(["disconnected", s, "transport close"], ["closed", s, "transport close"]),
    replaced: (s) => this.#steps.verdict(this.#connect({ origin: "recovered", id: `s${s}` })),
    "handed over": () => {
      this.#send(["stopping"]);
      return this.link();
    },
    "link lost": () => {
      this.#links.at(-1).ws.terminate();
      return this.link();
    },
  };

  async play(row) {
    if (row.placement) {
      this.#links.at(-1).ws.terminate();
      await this.link(row.placement);
    }
    const s = this.#connect(row);
    let early;
    for (const step of row.steps) {
      await this.#reasons(s);
      if (step === "connected") early = this.#effects(s);
      await this.#steps[step](s);
    }
    const reasons = await this.#reasons(s);
    const all = this.#effects(s);
    const sent = early ?? all;
    const frames = this.#frames.filter(([kind, number]) => LIFE_FRAMES.includes(kind) && number === s);
    return {
      sent: sent.join(" "),
      held: all.filter((effect) => !sent.includes(effect)).join(" "),
      frames: frames.map(([kind]) => kind).join(" "),
      reasons,
    };
  }
}

for (const [library, { app, env }] of Object.entries(LIBRARIES)) {
  test(`${library} follows the table`, async (t) => {
    const cluster = new Cluster();
    t.after(() => cluster.stop());
    const player = new Player(await scriptedNode(t));
    cluster.spawn(path(`test/handover/socket-life/${app}`), [player.node], env);
    await player.link();
    for (const [name, row] of Object.entries(ROWS)) {
      const expected = { sent: "", held: "", frames: "accept", reasons: "", ...row[library] };
      await t.test(name, async () => assert.deepEqual(await player.play(row), expected));
    }
  });
}
