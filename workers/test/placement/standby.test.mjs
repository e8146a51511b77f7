// The placement "single" on real nodes: HTTP at a standby, the order of a handover, and epochs.

import assert from "node:assert/strict";
import { once } from "node:events";
import { get } from "node:http";
import { text } from "node:stream/consumers";
import { describe, test } from "node:test";
import { WebSocket } from "ws";
import { ask, connect, open } from "../lib/clients.mjs";
import { path, startCluster, until, within } from "../lib/cluster.mjs";
import { untilConnected } from "../lib/connect.mjs";
import { journal, startKeyed } from "../lib/keyed.mjs";

const RECONNECTING = { reconnection: true, reconnectionDelay: 10, reconnectionDelayMax: 50 };
const AT_ONCE = { FLOTILLA_TAKEOVER: "immediate" };

async function start(t, placement = "single") {
  const cluster = await startCluster(t, 1, { "gateway.placement": placement });
  return cluster;
}

const hasWorkers = ({ nodes: [node] }, count) =>
  node.until(`${count} workers`, async () => (await node.metric("flotilla_workers")) === count);
const check = async ({ url }) => (await fetch(`${url}/live/socket.io/active`)).status;
const answerer = async (url, headers) => parseInt(await text((await once(get(url, { headers }), "response"))[0]));

/** The first is active, and the second a standby. Each web server has each part once. */
const PAIRS = [
  ["node", "node", "seamless"],
  ["node", "fastapi", "reconnect"],
  ["fastapi", "threads", "seamless"],
  ["threads", "aiohttp", "seamless"],
  ["aiohttp", "gevent", "reconnect"],
  ["gevent", "node", "reconnect"],
  ["none", "none", "seamless"],
];

describe("single", { concurrency: 2 }, () => {
  for (const [firstKind, secondKind, handover] of PAIRS) {
    test(`${firstKind} is active, and hands over to ${secondKind} with ${handover}`, async (t) => {
      const cluster = await start(t);
      const env = { ...AT_ONCE, FLOTILLA_HANDOVER: handover, FLOTILLA_LOCAL_PATHS: "/status,/metrics" };
      const first = await startKeyed(cluster, firstKind, cluster.nodes, env);
      const client = await untilConnected(open(t, cluster.nodes[0].url, RECONNECTING));
      const [pid, epoch] = await ask(client, "who");
      assert.ok(pid === first.pid && Number.isSafeInteger(epoch));
      const second = await startKeyed(cluster, secondKind, cluster.nodes, env);
      await hasWorkers(cluster, 2);
      const hasPorts = firstKind !== "none";

      if (hasPorts) {
        const body = "ahoy".repeat(100_000);
        // With a length, and in chunks.
        for (const sent of [body, new Blob([body]).stream()]) {
          const response = await fetch(`${second.url}/page?q=a%20b`, { method: "POST", body: sent, duplex: "half" });
          assert.deepEqual([response.status, response.headers.getSetCookie()], [201, ["a=1", "b=2"]], second.output);
          assert.equal(await response.text(), `${first.pid} q=a%20b ${body}`);
        }
        assert.deepEqual([await check(first), await check(second)], [200, 503]);
        assert.equal(await answerer(`${second.url}/metrics`), second.pid);
        assert.equal(await answerer(`${second.url}/healthz`), first.pid);
        assert.equal(await answerer(`${second.url}/page`, { "user-agent": "kube-probe/1.33" }), second.pid);
        const throughBalancer = { "user-agent": "kube-probe/1.33", "x-forwarded-for": "192.0.2.1" };
        assert.equal(await answerer(`${second.url}/page`, throughBalancer), first.pid);
        assert.equal((await fetch(`${second.url}/page`, { headers: { "flotilla-hops": "3" } })).status, 503);
      }
      if (firstKind === "node" && secondKind === "node") {
        const ws = new WebSocket(`${second.url.replace("http", "ws")}/own`);
        assert.equal(Number((await within("a message", once(ws, "message")))[0]), first.pid);
        ws.close();
      }

      const left = [];
      client.on("left", () => left.push("left"));
      await first.stop("SIGTERM");
      if (hasPorts) assert.equal(await answerer(`${second.url}/page`), second.pid, second.output);
      await until("the second worker's socket", () => journal(cluster).length >= 3 && client.connected);
      const [nextPid, nextEpoch] = await ask(client, "who");
      assert.ok(nextPid === second.pid && nextEpoch > epoch);
      const lines = [`loaded ${pid} ${epoch}`, `saved ${pid} ${epoch}`, `loaded ${nextPid} ${nextEpoch}`];
      assert.deepEqual(journal(cluster), lines, first.output);
      if (handover === "seamless") assert.deepEqual(left, []);
      if (hasPorts) assert.equal(await check(second), 200);
    });
  }

  test("the access logs of Python have the pages, but not the checks", async (t) => {
    const cluster = await start(t);
    // The first is active, and the others respond to the check with 503.
    for (const [index, kind] of ["aiohttp", "fastapi", "threads"].entries()) {
      const worker = await startKeyed(cluster, kind, cluster.nodes, { LOG_LEVEL: "info" });
      await hasWorkers(cluster, index + 1);
      await until("the check", async () => (await check(worker)) === (index === 0 ? 200 : 503));
      await answerer(`${worker.url}/page`);
      await worker.until("the page in the log", () => worker.output.includes("GET /page HTTP"));
      assert.doesNotMatch(worker.output, /socket\.io\/active HTTP/);
    }
  });

  test("without a node, all workers respond with 503", async (t) => {
    const cluster = await start(t);
    const active = await startKeyed(cluster, "node");
    await until("an active worker", async () => (await check(active)) === 200);
    const workers = [active, await startKeyed(cluster, "aiohttp")];
    await hasWorkers(cluster, 2);
    const answerers = () => Promise.all(workers.map(({ url }) => answerer(`${url}/page`)));
    assert.deepEqual(await answerers(), [active.pid, active.pid]);
    await cluster.nodes[0].stop("SIGKILL");
    for (const worker of workers) await until("a failing check", async () => (await check(worker)) === 503);
    for (const { url } of workers) assert.equal((await fetch(`${url}/page`)).status, 503);
  });

  test("with other keys, each worker passes the check and answers itself, and only a key has an epoch", async (t) => {
    const cluster = await start(t, "query:doc");
    const workers = [await startKeyed(cluster, "node"), await startKeyed(cluster, "node")];
    for (const worker of workers) {
      assert.equal(await answerer(`${worker.url}/page`), worker.pid);
      await until("the check", async () => (await check(worker)) === 200);
    }
    const epochOf = async (query) => (await ask(await connect(t, cluster.nodes[0].url, { query }), "who"))[1];
    const epoch = await epochOf({ doc: "a" });
    assert.ok(Number.isSafeInteger(epoch));
    assert.deepEqual([await epochOf({ doc: "a" }), await epochOf({})], [epoch, null]);
  });

  test("the sockets of Feathers see all REST writes, at any worker, also after a SIGTERM and a kill -9", async (t) => {
    const cluster = await start(t);
    const workers = [];
    for (const count of [1, 2, 3]) {
      const env = { ...AT_ONCE, NODE_OPTIONS: `--import "${path("node/register.js")}"` };
      const worker = await cluster.worker("feathers/app.mjs", cluster.nodes, env);
      workers.push(Object.assign(worker, { url: `http://127.0.0.1:${/^port (\d+)/m.exec(worker.output)[1]}` }));
      await hasWorkers(cluster, count);
    }
    const client = open(t, cluster.nodes[0].url, RECONNECTING);
    const seen = [];
    let activePid;
    client.on("messages created", ({ id }) => seen.push(id));
    client.on("connect", () => client.emit("create", "logins", { name: "ann" }, (_, { pid }) => (activePid = pid)));
    for (const signal of ["SIGTERM", "SIGKILL", undefined]) {
      const active = await until("a login", () => workers.find(({ pid }) => pid === activePid));
      seen.length = 0;
      for (let id = 0; id < 6; id += 1) {
        const response = await fetch(`${workers[id % workers.length].url}/messages`, { method: "POST", body: "{}" });
        assert.deepEqual(await response.json(), { id });
      }
      await until("all events", () => seen.length === 6);
      assert.deepEqual(seen, [0, 1, 2, 3, 4, 5]);
      if (signal) await workers.splice(workers.indexOf(active), 1)[0].stop(signal);
    }
  });
});
