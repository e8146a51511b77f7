// What becomes of the emits on a socket that a stopped worker has handed over. The node is scripted.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Cluster, path } from "../lib/cluster.mjs";
import { connectFrame } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const BOTH = ["on the object", "to the id"];
const APPLICATIONS = {
  "Node.js": ["late-emits.js"],
  "Node.js with connectionStateRecovery": ["late-emits.js", { RECOVERY: "1" }],
  Python: ["late_emits.py"],
};

describe("after a seamless handover", { concurrency: 2 }, () => {
  for (const [name, [app, env]] of Object.entries(APPLICATIONS)) {
    for (const [drainTimeout, events, warning] of [
      ["600000", BOTH],
      ["0", ["to the id"], /Such emits are dropped.*socket\.id/],
    ]) {
      test(`${name} with the drain timeout ${drainTimeout} emits ${events}`, async (t) => {
        const cluster = new Cluster();
        t.after(() => cluster.stop());
        const node = await scriptedNode(t);
        const variables = { ...env, FLOTILLA_WORKER_DRAIN_TIMEOUT: drainTimeout };
        const worker = cluster.spawn(path(`test/apps/${app}`), [node], variables);
        const link = await node.link({ max_data_bytes: 1000 }, connectFrame(1));
        await link.take("accept");
        worker.child.kill("SIGTERM");
        await worker.until("the handover", () => worker.output.includes("stopped\n"));
        const sent = () => JSON.stringify(link.frames).match(/on the object|to the id/g);
        for (let round = 0; round < 2; round++) {
          link.frames.length = 0;
          worker.child.kill("SIGUSR2");
          await worker.until("the emits", () => sent()?.includes("to the id"));
          assert.deepEqual(sent(), events);
        }
        await worker.stop("SIGKILL");
        assert.equal(worker.output.split("still emits on a socket").length - 1, warning ? 1 : 0, worker.output);
        if (warning) assert.match(worker.output, warning);
      });
    }
  }
});
