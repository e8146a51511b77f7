// Runs transcripts.json against `Outbound` of the Node.js package. test_transcripts.py does the same for Python.
// Each step is one input. It must cause exactly its `frames` and `warnings`, and leave its `role` and `dropped`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Run, runContext } from "../../node/lib/calls/handler-runs.js";
import { Kind, Outbound } from "../../node/lib/calls/outbound.js";
import { Cause, end, stateOf } from "../../node/lib/sockets/life-cycle.js";
import transcripts from "./transcripts.json" with { type: "json" };

const CALLS = {
  emit: "effect",
  send: "effect",
  join: "effect",
  leave: "removal",
  sockets_leave: "removal",
  disconnect: "removal",
};

/** @type {(texts: string[], parts: string[]) => void} */
function assertContain(texts, parts) {
  assert.deepEqual(
    texts.map((text, index) => (text.includes(parts[index]) ? parts[index] : text)),
    parts,
  );
}

class Player {
  frames = [];
  warnings = [];
  outbound = new Outbound(true, (message) => this.warnings.push(message));
  sockets = new Map();
  runs = new Map();

  write = (frame, _attachments, sequence) => {
    const [kind, ...fields] = JSON.parse(frame);
    this.frames.push([...(sequence ? [sequence] : []), kind, ...fields.slice(0, -1)].join(" "));
    return frame.length;
  };

  call(name, step) {
    const { socket: number, mebibytes = 0, kind = CALLS[name], immediate = false } = step;
    if (number && !this.sockets.has(number))
      this.sockets.set(number, { namespace: "/", id: `s${number}`, claim: "claim", link: this.link });
    if (this.link) this.link.isImmediate = immediate;
    const frame = JSON.stringify([name, ...(number ? [number] : []), step[name], "x".repeat(mebibytes * 2 ** 20)]);
    runContext.run(this.runs.get(step.run), () =>
      this.outbound.send(frame, [], Kind[kind.toUpperCase()], this.sockets.get(number)),
    );
  }

  /** Ends a recoverable socket, and returns its state for an effect. */
  state([effect, cause], { interrupted, returned, stopping, busy }) {
    const handle = {
      worker: { outbound: this.outbound, link: this.link, isStarted: true, isStopped: stopping },
      dispatcher: { recoveryWindowMs: this.welcome.recovery_window_ms },
      hasVerdict: true,
      hasRecovery: true,
      wasServed: true,
      runningPhaseHandlers: interrupted ? 1 : 0,
      successor: returned,
      isBusy: () => busy,
      unregister() {},
    };
    end(handle, Cause[cause], { reason: "transport close" });
    return stateOf({ ...handle, hasEnded: true }, effect);
  }

  play(step) {
    const { outbound } = this;
    const [[input, value]] = Object.entries(step);
    if (input in CALLS) return this.call(input, step);
    const inputs = {
      hello: () => assert.partialDeepStrictEqual(outbound.nextHello(), value),
      welcome: () => outbound.beginLink((this.welcome = value), (this.link = { isOpen: true, write: this.write })),
      settled: () => outbound.acknowledge(value),
      begin: () => {
        this.runs.set(value, Object.assign(new Run(step.local ?? false), { isRunning: true }));
        outbound.follow(this.runs.get(value));
      },
      return: () => (this.runs.get(value).isRunning = false),
      done: () => this.write('["done",1]', [], outbound.numberDone()),
      fenced: () => outbound.fence(step["passes done"]),
      "lose link": () => {
        this.link.isOpen = false;
        outbound.failLink();
      },
      "end socket": () => (this.sockets.get(value).isStale = true),
      event: () => outbound.changeRole(value),
      losses: () => assertContain(outbound.losses(), value),
      state: () => assert.equal(this.state(value, step), value[2], JSON.stringify(step)),
      decide: () => assert.equal(outbound.decide(...value.slice(0, 3)), value[3], String(value)),
    };
    inputs[input]();
  }
}

for (const [name, steps] of Object.entries(transcripts)) {
  test(name, () => {
    const player = new Player();
    for (const step of steps) {
      player.play(step);
      const { role, dropped } = player.outbound;
      const { frames = [], warnings = [], ...state } = step;
      assert.deepEqual(
        { ...state, role, dropped, frames: player.frames.splice(0) },
        { role, dropped, ...state, frames },
      );
      assertContain(player.warnings.splice(0), warnings);
    }
  });
}
