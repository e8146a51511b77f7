// Which calls a worker sends for a socket that has ended, and how it names that socket. The node is scripted.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster, path, until } from "../lib/cluster.mjs";
import { connectFrame } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const NAMES = { socket_names: true, recovery_window_ms: 600_000 };
const RECOVERY = { recovery: true, claim: "7.1" };
const CALLS = [
  ["emit", "late"],
  ["join", "free"],
  ["leave", "paid"],
  ["session", "guest"],
  ["disconnect", null],
  ["room", "last"],
];
const ALL = ["send", "join", "leave", "set_session", "disconnect"];

/** Each case has the `welcome`, the `login`, the reason of the end, and whether the calls use the socket's name. */
const CASES = {
  "a socket that can recover gets its calls": [NAMES, RECOVERY, "transport close", true],
  "a socket that its client has ended gets none": [NAMES, RECOVERY, "client namespace disconnect", false],
  "a socket without recovery gets none": [NAMES, {}, "transport close", false],
  "they stop after the recovery window": [{ ...NAMES, recovery_window_ms: 1e-6 }, RECOVERY, "transport close", false],
  "a node of 0.2.0 gets no name": [{}, RECOVERY, "transport close", false],
};

/** The filter makes python-socketio look for changes of the session. */
const NO_WRITE = [
  "the session changes of a disconnect handler are not sent later",
  [NAMES, RECOVERY, "transport close", false, [["role", "last"]]],
];

// python-socketio has only a sid, so its other calls select the socket as they would select one of another worker.
for (const [MODE, kinds] of Object.entries({ node: ALL, worker: ALL, asgi: ["set_session"] })) {
  // Without a socket that can recover, `save_session` raises an error, as in python-socketio.
  const cases = MODE === "asgi" ? [Object.entries(CASES)[0], NO_WRITE] : Object.entries(CASES);
  for (const [name, [welcome, login, reason, isReached, calls = CALLS]] of cases) {
    test(`${MODE}: ${name}`, async (t) => {
      const [cluster, node] = [new Cluster(), await scriptedNode(t)];
      t.after(() => cluster.stop());
      const app = path(MODE === "node" ? "test/apps/late-calls.js" : "test/apps/late_calls.py");
      const worker = cluster.spawn(app, [node], {
        MODE,
        FLOTILLA_HANDOVER: "reconnect",
        FLOTILLA_SESSION_KEYS: "role",
      });
      const link = await node.link({ max_data_bytes: 1000, ...welcome }, connectFrame(1, { login }));
      await link.take("accept");
      link.send(["event", 1, ["work", calls], 0, 0]);
      await until("the handler", () => JSON.stringify(link.frames).includes("began"));
      link.send(["disconnected", 1, reason]);
      await worker.until("the end", () => worker.output.includes("ended\n"));
      worker.child.kill("SIGUSR2");
      await worker.until("the last call", () => JSON.stringify(link.frames).includes("last"));
      const named = link.calls.map(([, frame]) => frame).filter((frame) => Array.isArray(frame[1]));
      assert.deepEqual(
        named.map((frame) => frame.slice(0, 2)),
        isReached ? kinds.map((kind) => [kind, ["/", "s1", "7.1"]]) : [],
      );
    });
  }
}
