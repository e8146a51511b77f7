// FLOTILLA_STANDBY_EMITS: whether clients notice the timers of a standby.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { connect, next } from "../lib/clients.mjs";
import { path, startCluster, until, within } from "../lib/cluster.mjs";

describe("the emits of a standby", { concurrency: 2 }, () => {
  for (const KIND of ["node", "socketio", "worker"]) {
    test(`${KIND}: by default, they reach clients only after a takeover`, async (t) => {
      const cluster = await startCluster(t, 1, { "gateway.placement": "single" });
      const [node] = cluster.nodes;
      const file = path(`test/apps/ticker.${KIND === "node" ? "js" : "py"}`);
      const start = (FLOTILLA_STANDBY_EMITS, KICK) =>
        cluster.spawn(file, [node], { KIND, FLOTILLA_STANDBY_EMITS, KICK, FLOTILLA_TAKEOVER: "immediate" });
      const hasWorkers = (count) =>
        until(`${count} workers`, async () => (await node.metric("flotilla_workers")) === count);
      const says = (worker, pattern) => worker.until(`${pattern}`, () => pattern.test(worker.output));
      const active = start("local");
      await says(active, /^active/m);
      const heard = new Set();
      const client = (await connect(t, node.url)).on("tick", (pid) => heard.add(pid));

      const quiet = start("", client.id);
      await hasWorkers(2);
      const loud = start("cluster");
      await until("the ticks", () => [active, loud].every(({ pid }) => heard.has(pid)));
      await loud.stop("SIGKILL");
      assert.doesNotMatch(loud.output + quiet.output, /STANDBY_EMITS|^active/m);
      assert.ok(!heard.has(quiet.pid) && client.connected);

      await hasWorkers(2);
      const saved = next(client, "saved");
      active.child.kill("SIGTERM");
      assert.equal(await saved, active.pid, "a stopping worker is heard until its close handlers have ended");
      await until("the ticks of the next active worker", () => heard.has(quiet.pid));
      await says(quiet, /^active/m);
      assert.ok(client.connected);

      const before = quiet.output.length;
      await node.stop("SIGKILL");
      await quiet.until("a tick without a link", () => quiet.output.includes("passive", before));
      quiet.child.kill("SIGTERM");
      await until("the warning", () => /\d+ queued .* not the active worker/.test(quiet.output));

      const wrong = start("off");
      await within("the refusal", wrong.ended);
      assert.match(wrong.output, /Set it to local or cluster/);
    });
  }
});
