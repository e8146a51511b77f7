// A standby that takes over from another worker warns that its loaded data may be old.

import assert from "node:assert/strict";
import { hostname } from "node:os";
import { describe, test } from "node:test";
import { ask, connect } from "./lib/clients.mjs";
import { Cluster, startCluster, until } from "./lib/cluster.mjs";
import { startKeyed } from "./lib/keyed.mjs";
import { rawWorker } from "./lib/raw-worker.mjs";
import { scriptedNode } from "./lib/scripted.mjs";

const WARNING = /takes over from another worker\. It loaded its data \d+ s ago.*flotilla init --app-on ADDRESS/g;
const STRICT = { NODE_OPTIONS: "--throw-deprecation", PYTHONWARNINGS: "error::UserWarning" };
const CONNECTION = {
  id: "c",
  url: "/",
  headers: {},
  address: "127.0.0.1",
  port: 0,
  secure: false,
  remote: false,
  protocol: 4,
};

const warningsOf = ({ output }) => output.match(WARNING)?.length ?? 0;
const lease = (isActive) => ["lease", 600_000, isActive, isActive ? 1 : null];

/** Plays the node's part for a standby, and with `hasOther` also that of another, active worker. */
async function takeOver(node, kind, hasOther) {
  const link = await node.link({ placement: "single" }, ["workers", 2], lease(false));
  if (kind === "none") {
    if (hasOther) link.send(["server_event", "/", ["$flotilla:probe", "active"], 0]);
  } else {
    const [, , , question] = await until("the question", () =>
      link.frames.find(([name, , args]) => name === "server_emit" && args[0] === "$flotilla:active"),
    );
    const address = hasOther ? { url: null, machine: hostname() } : null;
    link.send(["answer", question, [address], 0], ["answered", question, true]);
  }
  return link;
}

/** A standby does not show that it has got the active worker's announcement, so a further one listens for it. */
async function untilAnnounced(t, cluster, node) {
  const listener = await rawWorker(t, cluster, node, { lease: true });
  await until("the announcement", () =>
    listener.frames.some(([name, , args]) => name === "server_event" && args[1] === "active"),
  );
  listener.ws.close();
  await until("two workers", async () => (await node.metric("flotilla_workers")) === 2);
  await ask(await connect(t, node.url), "who");
}

describe("the warning of a takeover", { concurrency: 2 }, () => {
  for (const kind of ["node", "threads", "none"]) {
    test(`${kind}: the next active worker prints it, but not the first one`, async (t) => {
      const cluster = await startCluster(t, 1, { "gateway.placement": "single" });
      const [node] = cluster.nodes;
      const first = await startKeyed(cluster, kind);
      assert.equal((await ask(await connect(t, node.url), "who"))[0], first.pid);
      const second = await startKeyed(cluster, kind, [node], STRICT);
      await until("two workers", async () => (await node.metric("flotilla_workers")) === 2);
      // A standby passes a request on only when it knows the active worker.
      if (kind !== "none") await (await fetch(`${second.url}/page`)).text();
      else await untilAnnounced(t, cluster, node);
      assert.equal(warningsOf(second), 0);
      await first.stop("SIGTERM");
      await second.until("the warning", () => warningsOf(second) === 1);
      assert.equal(warningsOf(first), 0);
      assert.equal((await ask(await connect(t, node.url), "who"))[0], second.pid);
    });

    for (const hasOther of [false, true]) {
      const outcome = hasOther ? "comes once for two takeovers" : "does not come if no other worker was active";
      test(`${kind}: it ${outcome}`, async (t) => {
        const [cluster, node] = [new Cluster(), await scriptedNode(t)];
        t.after(() => cluster.stop());
        const worker = await startKeyed(cluster, kind, [node]);
        for (let links = 0; links < 2; links += 1) {
          const link = await takeOver(node, kind, hasOther);
          link.send(lease(true), lease(true), ["connect", 1, 1, `s${links}`, "/", 0, {}, CONNECTION, [], {}]);
          await link.take("accept");
          link.ws.terminate();
        }
        await worker.stop("SIGKILL");
        assert.equal(warningsOf(worker), hasOther ? 1 : 0, worker.output);
      });
    }
  }
});
