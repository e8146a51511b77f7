// The start of a process has its own limit, and counts towards no wait of a test. Python starts without needless imports.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { test } from "node:test";
import { Process, path, until, within } from "./cluster.mjs";
import { trackStart } from "./starts.mjs";

const SLOW_START =
  "for (const end = Date.now() + 500; Date.now() < end; ); console.log('ready'); process.stdin.resume()";
const SCRIPTS = { "a process": 'exec "$0" -e "$1"', "the child of a launcher": '"$0" -e "$1"; exit' };

/** Both kinds of waits, each of which fails after 1 ms. */
const hopelessWaits = (state) => [
  until("nothing", () => false, state, 1),
  within("nothing", new Promise(() => {}), state, 1),
];

for (const [name, script] of Object.entries(SCRIPTS)) {
  test(`a wait expires only after the start of ${name}`, async (t) => {
    const waits = hopelessWaits(() => slow.output);
    const slow = new Process("sh", ["-c", script, process.execPath, SLOW_START], {}, { stdio: "pipe" });
    t.after(() => slow.child.stdin.end());
    await Promise.all(waits.map((wait) => assert.rejects(wait, /waited 1 ms for nothing; last state: 'ready/)));
  });
}

test("an endless start delays a wait only up to its own limit", async (t) => {
  const endless = trackStart(spawn("sh", ["-c", "while :; do :; done"]), 300);
  t.after(() => endless.kill("SIGKILL"));
  await Promise.all(hopelessWaits().map((wait) => assert.rejects(wait, /waited 1 ms/)));
});

for (const [REDIS, expected] of [
  [undefined, "False False"],
  ["redis://queue", "False True"],
]) {
  test(`python-socketio loads only the packages that a program needs, with REDIS=${REDIS}`, async () => {
    const code = "import socketio, sys; print('aiohttp' in sys.modules, 'redis' in sys.modules); import aiohttp";
    const python = new Process(path(".venv/bin/python"), ["-c", code], { REDIS });
    assert.equal(await within("the end", python.ended), 0, python.output);
    assert.equal(python.output.trim(), expected);
  });
}
