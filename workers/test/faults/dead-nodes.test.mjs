// How nodes and workers learn that a node has failed. Most leases here outlast their test.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { WebSocket, WebSocketServer } from "ws";
import { Network } from "../lib/routes.mjs";
import { ask, connect, next } from "../lib/clients.mjs";
import { path, startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { addressReserver } from "../lib/ports.mjs";
import { rawWorker } from "../lib/raw-worker.mjs";
import { serve } from "../lib/servers.mjs";

const LONG_LEASE = { "cluster.lease": "1h", "raft.replace_voter_after": "1h" };

describe("a node fails", { concurrency: 2 }, () => {
  for (const [proof, signal] of [
    ["its new link", "SIGSTOP"],
    ["a refused connection", "SIGKILL"],
  ]) {
    test(`${proof} closes the clients of a worker whose node has failed`, async (t) => {
      const cluster = await startCluster(t, 3, LONG_LEASE);
      const [node, , victim] = cluster.nodes;
      const old = await rawWorker(t, cluster, victim, { reconnects: true });
      await untilWorkers(cluster.nodes, 1);
      const client = await connect(t, node.url);
      await old.take("connected");
      // Without its `done`, the socket would go to the next worker as a new one.
      await node.until("a served socket", async () => (await node.metric("flotilla_worker_pending_frames")) === 0);
      victim.child.kill(signal);
      if (proof === "its new link") {
        await rawWorker(t, cluster, node);
        await node.until("the lost link", () => /lost the link to the peer/.test(node.output));
        assert.ok(client.connected);
        await rawWorker(t, cluster, node, { reconnects: true, replaces: old.welcome.link });
      }
      await until("the close", () => !client.connected);
      assert.deepEqual(client.disconnectReasons, ["transport close"]);
    });
  }

  for (const side of ["client", "worker"]) {
    test(`a reset at the ${side}'s node ends nothing, and a refusal costs one reconnect`, async (t) => {
      const address = addressReserver(t);
      const network = new Network(t);
      // Only the connections to the second node pass the proxy.
      const { target, proxy } = await network.addRoute("n1", "n2", await address());
      const cluster = await startCluster(t, 1, LONG_LEASE);
      await cluster.addNode({ ...LONG_LEASE, "cluster.address": target, "cluster.advertise": proxy });
      const [first] = cluster.nodes;
      const [ofWorker, ofClient] = side === "client" ? cluster.nodes : cluster.nodes.toReversed();
      const seen = [];
      const io = await serve(t, cluster, { node: ofWorker, flotilla: { handover: "reconnect" } });
      io.on("connection", (socket) => {
        socket.on("note", (text, ack) => (seen.push(text), ack?.()));
        socket.on("disconnect", () => seen.push("out"));
      });
      await untilWorkers(cluster.nodes, 1);
      const client = await connect(t, ofClient.url);
      await ask(client, "note", "before");

      await network.breakLinks(() => true);
      await first.until("a new link", () =>
        /lost the link to the peer.*the link to the peer is up/s.test(first.output),
      );
      await ask(client, "note", "after the reset");

      // The event can reach the worker, while its `done` cannot return.
      const delivered = await network.block(() => true, "dropped");
      client.emit("note", "unconfirmed");
      if (side === "client") await until("the event", () => seen.includes("unconfirmed"));
      const repair = await network.block(() => true, "refused");
      await until("an end while the refusal lasts", () =>
        side === "client" ? seen.includes("out") : !client.connected,
      );
      await delivered();
      await repair();
      await until("both ends", () => seen.includes("out") && !client.connected);
      await next(client.connect(), "connect");
      await ask(client, "note", "back");
      const unconfirmed = seen.includes("unconfirmed") ? ["unconfirmed"] : [];
      assert.deepEqual(seen, ["before", "after the reset", ...unconfirmed, "out", "back"]);
      assert.deepEqual(client.disconnectReasons, ["transport close"]);
    });
  }

  test("a node tells a worker whether another node is dead, and that it has no lease itself", async (t) => {
    const cluster = await startCluster(t, 3, { "cluster.lease": "4s" });
    const [first, second, victim] = cluster.nodes;
    async function statusOf(token, key = cluster.key) {
      const url = `${second.workersUrl}/v1/workers?flotilla-incarnation=${token}`;
      const [error] = await once(new WebSocket(url, { headers: { authorization: `Bearer ${key}` } }), "error");
      return Number(/\d{3}/.exec(error.message));
    }
    const { incarnation } = (await rawWorker(t, cluster, victim)).welcome;
    await until("a live node", async () => (await statusOf(incarnation)) === 409);
    assert.notEqual(await statusOf(`${incarnation}000`), 410, "the node has not applied that registration yet");
    assert.equal(await statusOf("other"), 400);
    victim.child.kill("SIGSTOP");
    await until("a dead node", async () => (await statusOf(incarnation)) === 410);
    assert.equal(await statusOf(incarnation, "wrong"), 401);
    const worker = await rawWorker(t, cluster, second);
    first.child.kill("SIGSTOP");
    await worker.take("fenced");
    assert.equal(await statusOf(worker.welcome.incarnation), 503);
  });

  for (const [kind, app, env] of [
    ["Node.js", "user-list.js", { NODE_OPTIONS: `--require "${path("node/register.js")}"` }],
    ["asyncio", "user_list.py"],
    ["threads", "user_list.py", { THREADS: "1" }],
  ]) {
    test(`a worker with ${kind} leaves a silent or fenced node only once that is reported dead`, async (t) => {
      const cluster = await startCluster(t, 1);
      const { welcome } = await rawWorker(t, cluster, cluster.nodes[0]);
      const links = [];
      const statuses = [];
      const verifyClient = ({ req }, respond) => {
        const token = new URL(req.url, "ws://node").searchParams.get("flotilla-incarnation");
        respond(!token, (token === `1.${links.length}` && statuses.shift()) || 409);
      };
      const server = new WebSocketServer({ host: "127.0.0.1", port: 0, verifyClient });
      t.after(() => server.close());
      server.on("connection", (ws) =>
        ws.on("error", () => {}).once("message", (hello) => links.push([ws, JSON.parse(hello)])),
      );
      await once(server, "listening");
      const worker = cluster.spawn(
        path(`test/apps/${app}`),
        [{ workersUrl: `ws://127.0.0.1:${server.address().port}` }],
        env,
      );

      for (const [index, link] of ["silent", "fenced"].entries()) {
        const [ws] = await worker.until("a link", () => links[index]);
        const send = (frame) => ws.send(JSON.stringify([0, frame]));
        statuses.push(409, 503, 409, 410);
        const times = { heartbeat_ms: link === "silent" ? 100 : 600_000, timeout_ms: 3_600_000, silence_ms: undefined };
        send(["welcome", { ...welcome, ...times, link, incarnation: `1.${index + 1}` }]);
        const timer = setInterval(() => link === "fenced" && send(["fenced"]), 50);
        t.after(() => clearInterval(timer));
        const [, hello] = await worker.until("the next link", () => links[index + 1]);
        assert.deepEqual([hello.replaces, statuses], [link, []]);
      }
    });
  }
});
