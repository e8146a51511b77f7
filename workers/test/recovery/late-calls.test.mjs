// A handler waits, and its socket ends in the worker meanwhile. Its later calls must reach the socket while that lives on.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { ask, connect, next } from "../lib/clients.mjs";
import { path, startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { startProxy } from "../lib/proxy.mjs";
import { cut, returnTo } from "../lib/returns.mjs";

const RECOVERY = { "recovery.max_age": "2m" };
/** The broadcasts show whether the changes before them have taken effect. The `disconnect` handler leaves "lobby". */
const CALLS = [
  ["emit", "first"],
  ["leave", "paid"],
  ["join", "free"],
  ["session", "guest"],
  ["room", "paid"],
  ["room", "free"],
  ["room", "lobby"],
  ["role", "guest"],
  ["emit", "last"],
];
const HEARD = ["first", "free", "lobby", "guest", "last"];

/** Starts a worker behind a proxy for the first node, and a client of the last node whose handler waits. */
async function start(t, cluster, MODE, FLOTILLA_HANDOVER, calls, isStalled = false) {
  const [first] = cluster.nodes;
  const proxy = await startProxy(t, () => new URL(first.workersUrl).host);
  const app = path(MODE === "node" ? "test/apps/late-calls.js" : "test/apps/late_calls.py");
  const env = { MODE, FLOTILLA_HANDOVER, FLOTILLA_SESSION_KEYS: "role", FLOTILLA_WORKER_DRAIN_TIMEOUT: "0" };
  const worker = cluster.spawn(app, [{ workersUrl: `ws://${proxy.address}` }], env);
  t.after(() => worker.stop("SIGTERM"));
  await untilWorkers(cluster.nodes, 1);
  const heard = [];
  const client = (await connect(t, cluster.nodes.at(-1).url)).on("said", (text) => heard.push(text));
  if (isStalled) {
    await ask(client, "rooms");
    proxy.stall();
    client.emit("work", calls);
  } else {
    await next(client.emit("work", calls), "began");
    // The node has the `done` of "work" when this is answered, so no worker gets that event again.
    await ask(client, "rooms");
  }
  const says = (text) => worker.until(text, () => worker.output.includes(`${text}\n`));
  const resume = () => worker.child.kill("SIGUSR2") && says("called");
  async function assertOutcome() {
    await until(
      "the last emit",
      () => heard.includes("last"),
      () => heard,
    );
    assert.deepEqual(heard, HEARD);
    // The node reports these changes to the socket's present worker after their commit.
    await until("the rooms in the worker", async () => (await ask(client, "rooms")).sort().join() === "free,lobby");
    assert.doesNotMatch(worker.output, /node.* reports|dropped|Traceback/);
  }
  return { client, worker, proxy, says, resume, heard, assertOutcome };
}

describe("calls after an await", { concurrency: 1 }, () => {
  test("reach a socket that recovers", async (t) => {
    const cluster = await startCluster(t, 1, RECOVERY);
    const [node] = cluster.nodes;
    for (const mode of ["node", "worker", "asgi", "threading", "gevent", "flask"]) {
      await t.test(`${mode}: while its client is offline`, async (t) => {
        const { client, says, resume, assertOutcome } = await start(t, cluster, mode, "reconnect", CALLS);
        await cut(client);
        await says("ended");
        await resume();
        await returnTo(client, node);
        await assertOutcome();
      });
    }
    for (const mode of ["node", "worker", "asgi"]) {
      await t.test(`${mode}: after its link has broken and its client has returned`, async (t) => {
        const { client, proxy, says, resume, assertOutcome } = await start(t, cluster, mode, "reconnect", CALLS);
        await cut(client);
        await says("ended");
        proxy.cut();
        await returnTo(client, node);
        await resume();
        await assertOutcome();
      });
    }
  });

  test("reach a socket that a broken link has handed over", async (t) => {
    const cluster = await startCluster(t, 3);
    for (const mode of ["node", "worker", "asgi"]) {
      await t.test(`${mode}: emits and changes`, async (t) => {
        const { proxy, says, resume, assertOutcome } = await start(t, cluster, mode, "seamless", CALLS);
        proxy.cut();
        await says("ended");
        await resume();
        await assertOutcome();
      });

      await t.test(`${mode}: a ban`, async (t) => {
        const { client, proxy, says, resume } = await start(t, cluster, mode, "seamless", [["disconnect", null]]);
        proxy.cut();
        await says("ended");
        const [reason] = await Promise.all([next(client, "disconnect"), resume()]);
        assert.equal(reason, "io server disconnect");
      });
    }
    for (const mode of ["node", "worker", "asgi", "threading", "gevent"]) {
      await t.test(`${mode}: once, if the event runs again because its done was lost`, async (t) => {
        const { client, worker, proxy, says, resume, heard } = await start(t, cluster, mode, "seamless", CALLS, true);
        const count = (text) => worker.output.split(`${text}\n`).length - 1;
        await says("waiting");
        proxy.cut();
        await worker.until("the second run", () => count("waiting") === 2);
        await resume();
        await worker.until("the calls of both runs", () => count("called") === 2);
        await ask(client, "rooms");
        assert.deepEqual(heard, HEARD);
      });
    }
    for (const mode of ["node", "asgi"]) {
      await t.test(`${mode}: a ban with its notice, if the event runs again`, async (t) => {
        const calls = [
          ["emit", "banned"],
          ["disconnect", null],
        ];
        const { client, worker, proxy, says, resume, heard } = await start(t, cluster, mode, "seamless", calls, true);
        await says("waiting");
        proxy.cut();
        await worker.until("the second run", () => worker.output.split("waiting\n").length === 3);
        await Promise.all([next(client, "disconnect"), resume()]);
        assert.deepEqual(heard, ["banned"]);
      });
    }
  });
});
