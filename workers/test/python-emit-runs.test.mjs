// The second overdue emit of a run lets the client's next event pass. A busy machine alone must not cause that.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { path } from "./lib/cluster.mjs";

const SCRIPT = `
import asyncio, logging, sys
from unittest.mock import patch
from flotilla_worker import emit_runs
from flotilla_worker.emit_runs import EmitRuns, ThreadUsage

async def main():
    runs = EmitRuns(logging.getLogger())
    runs.note_loop()
    usages = [ThreadUsage(), ThreadUsage(*map(float, sys.argv[1:]))]
    with patch("time.monotonic", side_effect=[0, 1]), patch.object(emit_runs, "thread_usage", side_effect=usages):
        runs.resume(1)
        print(runs.note_emit(), runs.overdue_emits)

asyncio.run(main())`;

for (const [cause, { cpu = 0, waits = 0, preemptions = 1 }, expected] of [
  ["a preemption", {}, "False 1"],
  ["a blocking call", { waits: 1 }, "True 2"],
  ["computing", { cpu: 0.01 }, "True 2"],
  ["an unknown cause", { preemptions: 0 }, "True 2"],
]) {
  test(`after ${cause}, a further late emit is overdue: ${expected}`, () => {
    const options = { env: { PYTHONPATH: path("python") }, encoding: "utf8" };
    const words = ["-B", "-c", SCRIPT, ...[cpu, waits, preemptions].map(String)];
    assert.equal(execFileSync(path(".venv/bin/python"), words, options).trim(), expected);
  });
}
