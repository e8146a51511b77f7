// A Python process looks at the stacks of its threads while it starts.

import assert from "node:assert/strict";
import { test } from "node:test";
import { runJob } from "./push.mjs";

test("a garbage collection during a look at the stacks does not hang the process", async (t) => {
  const code = `
import gc, threading
from flotilla_socketio.process import web_servers

gc.freeze()
for look in (web_servers.is_importing, web_servers.of_process):
    for allocations in range(1, 50):
        gc.collect()
        garbage = [threading.local()]
        garbage.append(garbage)
        del garbage
        gc.set_threshold(allocations)
        look()
        gc.set_threshold(700)
        assert gc.isenabled()
gc.disable()
web_servers.is_importing()
assert not gc.isenabled()`;
  const [exit, output] = await runJob(t, code, {});
  assert.equal(exit, 0, output);
});
