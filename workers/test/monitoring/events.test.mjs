// What the metrics, `status` and `explain` say about an unchanged application.

import assert from "node:assert/strict";
import { test } from "node:test";
import { followAdvice, prints } from "../lib/advice.mjs";
import { ask, connect, next } from "../lib/clients.mjs";
import { FLOTILLA, Process, path, startCluster, until, untilWorkers } from "../lib/cluster.mjs";

const REGISTER = { NODE_OPTIONS: `--require "${path("node/register.js")}"` };

async function startWorker(cluster, language) {
  const worker = cluster.spawn(path(`test/apps/incidents.${language}`), [cluster.nodes[0]], REGISTER);
  await untilWorkers(cluster.nodes, 1);
  return worker;
}

async function run(node, ...args) {
  const command = new Process(FLOTILLA, [...args, "--admin", node.addresses.admin]);
  assert.equal(await command.ended, 0, command.output);
  return command.output;
}

async function untilMetric(node, name, value) {
  const read = () => node.metric(name);
  await until(`${name} = ${value}`, async () => (await read()) === value, read);
}

test("the client's node counts the events of a worker at another node", async (t) => {
  const cluster = await startCluster(t, 3, { "metrics.events": "save" });
  const [home, ...others] = cluster.nodes;
  for (const [losses, language] of ["js", "py"].entries()) {
    await t.test(language, async (t) => {
      const node = others[losses];
      const worker = await startWorker(cluster, language);
      const client = await connect(t, node.url);
      await ask(client, "save", { ms: 300 });
      await untilMetric(node, 'flotilla_event_ack_duration_seconds_count{event="save"}', 1);
      await untilMetric(node, 'flotilla_event_ack_duration_seconds_bucket{event="save",le="0.25"}', 0);

      client.emit("invented");
      for (let count = 0; count < 5; count++) client.emit("save", { fails: true }, () => {});
      await untilMetric(node, 'flotilla_events_failed_total{event="save"}', 5);
      await untilMetric(node, 'flotilla_events_total{event="save"}', 6);
      await untilMetric(node, 'flotilla_events_total{event="other"}', 1);
      await untilMetric(node, "flotilla_event_acks_awaited", 5);
      const status = await run(home, "status", "--check");
      assert.match(status, /handlers fail for "save" .*flotilla watch/);
      assert.match(status, /^No problems\n\d warnings? above needs? attention$/m);
      assert.doesNotMatch(status, /private|All is well/);
      const watch = await followAdvice(t, home, /handlers fail for "save"/);

      // This handler fails after its client has left.
      client.emit("save", { fails: true, ms: 1000 });
      await ask(client, "save", {});
      client.close();
      await prints(watch, /error .*event="save" .*the private database is down/);
      await prints(watch, /ack .* event="save" ms=\d+/);
      await untilMetric(node, "flotilla_events_failed_total", 6);
      await untilMetric(node, "flotilla_event_acks_awaited", 0);

      await worker.stop("SIGTERM");
      await untilWorkers(cluster.nodes, 0);
      assert.equal(await home.metric("flotilla_workers_lost_total"), losses);
      await (await startWorker(cluster, language)).stop("SIGKILL");
      await untilWorkers(cluster.nodes, 0);
      assert.equal(await home.metric("flotilla_workers_lost_total"), losses + 1);
    });
  }
});

test("devices whose handlers fail after they have left count by their addresses", async (t) => {
  const cluster = await startCluster(t, 1, { "engine.trust_proxy": true });
  const [node] = cluster.nodes;
  await startWorker(cluster, "js");
  const rounds = [
    ["one client behind a CDN", (visit) => `203.0.113.1, 198.51.100.${visit}`, 0],
    ["one client", () => "203.0.113.1", 0],
    ["two more clients", (visit) => `203.0.113.${2 + (visit % 2)}:5000`, 3],
  ];
  for (const [round, [name, forwardedFor, expected]] of rounds.entries()) {
    for (let visit = 0; visit < 5; visit++) {
      const device = await connect(t, node.url, { extraHeaders: { "x-forwarded-for": forwardedFor(visit) } });
      device.emit("save", { fails: true, ms: 500 });
      await ask(device, "load", {});
      device.close();
    }
    await untilMetric(node, "flotilla_events_failed_total", 5 * (round + 1));
    await until(
      `${expected} for ${name}`,
      async () => (await node.metric("flotilla_event_clients_failing")) === expected,
    );
  }
});

test("the advice for slow and for missing acks shows them", async (t) => {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  await startWorker(cluster, "js");
  const clients = await Promise.all([1, 2, 3].map(() => connect(t, node.url)));
  const emitAll = (event, plan) => [...clients, ...clients].map((client) => client.emit(event, plan, () => {}));
  for (let count = 0; count < 15; count++) await Promise.all(["load", "search"].map((it) => ask(clients[0], it, {})));
  // The node learns the usual times before it responds to this request.
  await node.metric("flotilla_events_total");
  emitAll("search", { ms: 3000 });
  emitAll("load", { skipsAck: true });

  const slow = await followAdvice(t, node, /acks are much slower than usual for "search"/);
  emitAll("search", { ms: 1500 });
  await prints(slow, /ack .* event="search" ms=\d{4}/);

  const missing = await followAdvice(t, node, /acks that used to arrive are missing for "load"/);
  emitAll("load", { fails: true });
  await prints(missing, /event .* event="load" .*ack=\d+[^]*error .*the private database is down/);
});

test("explain lists the ended sockets of all nodes, and names the nodes that it lacks", async (t) => {
  const cluster = await startCluster(t, 3, { recovery: true });
  const [, edge, asked] = cluster.nodes;
  await startWorker(cluster, "js");
  const explain = (to, ...flags) => run(asked, "explain", JSON.stringify(to), ...flags);
  const history = async (...args) => JSON.parse(await explain(...args, "--json")).history;
  async function login(user) {
    const client = await connect(t, edge.url, { auth: { user, token: "private" }, transports: ["websocket"] });
    await ask(client, "save", { text: "private" });
    return client;
  }

  const broken = await login(7);
  const { id } = broken;
  broken.io.engine.transport.ws.terminate();
  await next((await login(8)).emit("kick"), "disconnect");
  for (let count = 0; count < 21; count++) (await login(9)).close();
  await login(7);
  await until("all ends", async () => (await history({ rooms: ["all"] })).matching === 23);

  const text = await explain({ rooms: ["user:7"] }, "--user", "7");
  assert.match(text, /match: 1\n- \S+Z \S+ at n2: transport close \(.+\)\n +connected \S+Z, .*\["user:7","all"\]/);
  assert.match(text, /goes back to \S+ at n1, \S+ at n2, \S+ at n3\./);
  assert.doesNotMatch(text, /It would|private|is missing/);
  assert.match(await explain({ rooms: ["user:8"] }), /match: 1\n.*server namespace disconnect/);
  assert.equal((await history({ rooms: ["user:7"] })).sockets[0].recovery, "possible");
  assert.equal((await history({ namespace: "/other", rooms: ["all"] })).matching, 0);
  for (const flag of ["--user=7", `--socket=${id}`]) {
    const { sockets } = await history({ rooms: ["all"] }, flag);
    assert.deepEqual([sockets.length, sockets[0].id, sockets[1].reason], [20, id, "client namespace disconnect"]);
  }

  await edge.stop("SIGKILL");
  await until("a leader", async () => (await asked.status()).leader?.match(/n[13]/));
  const afterCrash = await explain({ rooms: ["user:8"] });
  assert.match(afterCrash, /match: 1\n- \S+Z \S+ at n2: disconnected .*\n.*"user:8"/);
  assert.match(afterCrash, /The history of n2 is missing/);
});

for (const [signal, reason] of [
  ["SIGKILL", "node lost"],
  ["SIGTERM", "server shutting down"],
]) {
  test(`explain says which emits a user has missed while its node was down after ${signal}`, async (t) => {
    const cluster = await startCluster(t, 3, { "cluster.lease": "4s" });
    const [home, edge, sender] = cluster.nodes;
    await startWorker(cluster, "js");
    const explain = (node, ...flags) => run(node, "explain", '{"rooms": ["user:7"]}', "--user", "7", ...flags);
    const history = async (node) => JSON.parse(await explain(node, "--json")).history;
    const login = async (node, user) => {
      const client = await connect(t, node.url, { auth: { user } });
      await ask(client, "save", {});
      return client;
    };
    const colleague = await login(sender, 8);
    const { id } = await login(edge, 7);
    await ask(colleague, "notify", 7, "delivered");

    const stoppedAt = new Date().toISOString();
    await edge.stop(signal);
    await until("the end of the socket", async () => {
      const { leader, members } = await home.status();
      return leader && members.every(({ name, sockets }) => name !== "n2" || sockets === 0);
    });
    await ask(colleague, "notify", 7, "lost");
    await ask(colleague, "notify", 7, "lost");
    const restarted = await cluster.resume(edge);
    const returnedAt = new Date().toISOString();
    await login(sender, 7);
    await ask(colleague, "notify", 7, "delivered");

    for (const node of [restarted, sender]) {
      const { sockets, matching, emits } = await history(node);
      const [socket] = sockets;
      assert.deepEqual([matching, socket.id, socket.node, socket.reason], [1, id, "n2", reason]);
      assert.ok(socket.ended_at >= stoppedAt && socket.user_returned_at >= returnedAt, JSON.stringify(socket));
      if (signal === "SIGKILL") assert.ok(socket.node_silent_since < socket.ended_at, JSON.stringify(socket));
      assert.deepEqual(
        emits.map(({ node, event, count }) => [node, event, count]),
        [["n1", "lost", 2]],
      );
    }
    const text = await explain(home);
    assert.match(text, /It missed the emits from .*Z until the user reconnected at \S+Z\./);
    assert.match(
      text,
      /"lost" to \{"rooms":\["user:7"\]\} .* 2 times[^]*have restarted, the socket history goes back to \S+Z/,
    );
    assert.doesNotMatch(text, /private/);
  });
}

test("a single node records its emits to empty rooms, although they skip the log", async (t) => {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  await startWorker(cluster, "js");
  const client = await connect(t, node.url, { auth: { user: 7 } });
  for (const user of [7, 8]) await ask(client, "notify", user, "note");
  assert.match(await run(node, "explain", '{"rooms": ["user:7"]}'), /found no socket: 0\n/);
  assert.match(await run(node, "explain", '{"rooms": ["user:8"]}'), /found no socket: 1\n- \S+Z "note"/);
});

test("the status adds up the failures of all nodes, and names a crashed worker that was replaced", async (t) => {
  const cluster = await startCluster(t, 3);
  const [node] = cluster.nodes;
  const worker = await startWorker(cluster, "js");
  const warns = (pattern) => {
    const read = async () => (await node.status()).warnings.join("\n");
    return until(`the warning ${pattern}`, async () => pattern.test(await read()), read);
  };
  for (const { url } of cluster.nodes) {
    const client = await connect(t, url);
    for (let count = 0; count < 4; count++) client.emit("save", { fails: true });
  }
  await warns(/handlers fail for "save" \(12 recent events\)/);

  const [{ name }] = (await node.status()).workers;
  await worker.stop("SIGKILL");
  await untilWorkers(cluster.nodes, 0);
  await startWorker(cluster, "js");
  await warns(RegExp(`^the worker "${RegExp.escape(name)}" crashed .*; look for the error`, "m"));
  assert.equal((await node.status()).degraded, false);
});
