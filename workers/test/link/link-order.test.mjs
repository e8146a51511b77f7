// A worker's numbered calls take effect once and in order, whatever happens to its node or its link.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { describe, test } from "node:test";
import { WebSocket } from "ws";
import { Deployment } from "../lib/deployment.mjs";
import { Network } from "../lib/routes.mjs";
import { pause } from "../lib/pause.mjs";
import { connect, next } from "../lib/clients.mjs";
import { PATIENT, path, startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";
import { newAsk, rawWorker } from "../lib/raw-worker.mjs";

/** No wait of a test lasts until such a node is declared dead. */
const LONG_LEASE = { "cluster.lease": "10m", "raft.replace_voter_after": "10m" };

const emit = (value, rooms = []) => ["emit", "/", rooms, [], ["value", value], 0, 0, 0, 0];
/** The calls with these numbers, each of which emits its number. */
const emits = (...numbers) => numbers.flatMap((number) => [number, emit(number)]);
const helloOf = (link, sent) => ({ name: "ann", calls: { process: "of ann", link, sent } });

function collectValues(client) {
  const values = [];
  client.on("value", (value) => values.push(value));
  const untilValue = (value) =>
    until(
      `the value ${value}`,
      () => values.includes(value),
      () => values,
    );
  return { values, untilValue };
}

const countedWorker = (t, cluster, node, hello) => rawWorker(t, cluster, node, { ...helloOf(1, 0), ...hello });

/** The `sick` node is a learner, so that its faults cause no election. Another worker serves the client. */
async function startSite(t, settings) {
  const site = new Deployment(t);
  t.after(() => t.error && site.saveLogs(path("../target/link-order")));
  await site.planNodes(2, { ...PATIENT, apps: "gateway", ...LONG_LEASE, ...settings }, 1);
  await site.useMachines();
  for (const { machine } of site.nodes) machine.skipRealSyncs();
  await site.startNodes();
  const [healthy, sick] = site.nodes;
  const other = await rawWorker(t, site, healthy);
  const { values, untilValue } = collectValues(await connect(t, healthy.url));
  const old = await countedWorker(t, site, sick);
  await untilWorkers(site.nodes, 2);
  return {
    site,
    sick,
    old,
    other,
    values,
    untilValue,
    relink: ({ welcome }, link, sent) =>
      rawWorker(t, site, healthy, { ...helloOf(link, sent), replaces: welcome.link }),
    cut: () => site.network.block(() => true, "dropped"),
    /** Resolves when the sick node has committed or given up all that it had. */
    async passSickNode() {
      (await rawWorker(t, site, sick)).send(emit("last"));
      await untilValue("last");
    },
  };
}

describe("a worker's new link", { concurrency: 3 }, () => {
  for (const [fault, settings] of [
    ["paused", {}],
    ["cut off", {}],
    ["cut off", { "gateway.placement": "single" }],
  ]) {
    test(`does not wait for a node that is ${fault}, and shuts it out, with ${JSON.stringify(settings)}`, async (t) => {
      const { sick, old, values, relink, cut, passSickNode, untilValue } = await startSite(t, settings);
      old.send(...emits(1));
      await untilValue(1);
      const repair = fault === "paused" ? await pause(sick.process.child) : await cut();
      old.send(...emits(2, 3), emit("without a number"));
      const second = await relink(old, 2, 3);
      assert.equal(second.welcome.settled, 1);
      second.send(...emits(2, 3, 4));
      await untilValue(4);
      await second.take("settled", 4);
      if (fault === "paused") sick.process.child.kill("SIGCONT");
      else await repair();
      await passSickNode();
      assert.deepEqual(values, [1, 2, 3, 4, "last"]);
    });
  }

  test("learns how far each earlier link has come, and a lower link counter is refused", async (t) => {
    const { site, sick, old, values, relink, untilValue } = await startSite(t);
    const numbers = Array.from({ length: 6000 }, (_, at) => at + 1);
    let worker = old;
    for (let link = 2; link <= 4; link++) {
      const settled = worker.welcome.settled ?? 0;
      for (let at = settled; at < numbers.length; at += 500) worker.send(...emits(...numbers.slice(at, at + 500)));
      worker = await relink(worker, link, numbers.length);
    }
    worker.send(...emits(...numbers.slice(worker.welcome.settled)));

    const late = new WebSocket(`${sick.workersUrl}/v1/workers`, { headers: { authorization: `Bearer ${site.key}` } });
    late.on("open", () => late.send(JSON.stringify({ version: 1, ...helloOf(3, numbers.length) })));
    const answers = [];
    late.on("message", (text) => answers.push(String(text)));
    await within("the refusal", once(late, "close"));
    assert.deepEqual(answers, []);
    worker.send(...emits(6001));
    await untilValue(6001);
    assert.deepEqual(values, [...numbers, 6001]);
  });

  test("reaches a socket by its name after a recovery, with resent calls and with new ones", async (t) => {
    const cluster = await startCluster(t, 1, { "recovery.skip_middlewares": true });
    const [node] = cluster.nodes;
    const old = await countedWorker(t, cluster, node, { reconnects: true });
    const client = await connect(t, node.url);
    const { values, untilValue } = collectValues(client);
    const { 1: number, 11: login } = await old.take("connect");
    old.send(1, ["join", number, ["left"]], 2, emit("offset"));
    await untilValue("offset");
    await old.take("settled", 2);
    old.ws.terminate();
    await until("the close", () => !client.connected);

    const other = await rawWorker(t, cluster, node);
    await next(client.connect(), "connect");
    assert.ok(client.recovered);
    await other.take("connect");
    const second = await rawWorker(t, cluster, node, helloOf(2, 5));
    const socket = ["/", client.id, login.claim];
    second.send(3, ["join", socket, ["joined"]], 4, ["leave", socket, ["left"]]);
    second.send(5, ["send", socket, ["value", "own"], 0, 0, 0, 0]);
    const ask = newAsk();
    second.send(6, ["set_session", socket, { role: "guest" }, []], 7, ["join", socket, ["new"], ask]);
    second.send(...["joined", "left", "new"].flatMap((room, at) => [8 + at, emit(room, [room])]));
    second.send(11, ["where", { role: "guest" }, ...emit("guest")], 12, emit("end"));
    await untilValue("end");
    assert.deepEqual(values, ["offset", "own", "joined", "new", "guest", "end"]);
    assert.ok((await second.answered(ask)).complete);
  });

  test("learns whether a numbered done has counted, and whether the last node lives", async (t) => {
    const { old, relink, cut } = await startSite(t);
    old.send(1, ["done", 0]);
    await old.take("settled", 1);
    await cut();
    old.send(2, ["done", 0]);
    const second = await relink(old, 2, 2);
    assert.equal(second.welcome.settled, 1);
    assert.equal((await relink(second, 3, 2)).welcome.previous_node_alive, true);
  });

  test("gives all clients new sockets at a gap, also those that are offline", async (t) => {
    const cluster = await startCluster(t, 1, { "recovery.skip_middlewares": true });
    const [node] = cluster.nodes;
    const worker = await countedWorker(t, cluster, node);
    const clients = [await connect(t, node.url), await connect(t, node.url)];
    worker.send(1, emit("offset"));
    await Promise.all(clients.map((client) => next(client, "value")));
    clients[0].io.reconnection(false).engine.close();
    await worker.take("disconnected");
    worker.send(2, ["gap"]);
    await next(clients[1], "disconnect");
    for (const client of clients) {
      await next(client.connect(), "connect");
      assert.equal(client.recovered, false);
    }
  });

  test("begins only when a stopping node has committed the emits that followed the handover", async (t) => {
    const { sick, old, other, cut, untilValue } = await startSite(t);
    sick.process.child.kill("SIGTERM");
    await old.take("stopping");
    await old.release();
    const repair = await cut();
    old.send(emit(1));
    const closed = once(old.ws, "close");
    old.ws.close();
    await sick.until("the end of the link", () => sick.output.includes("worker has left"));
    other.send(emit("other"));
    await untilValue("other");
    assert.equal(old.ws.readyState, old.ws.CLOSING);
    await repair();
    await within("the close", closed);
    await untilValue(1);
  });
});

describe("a living worker", { concurrency: 2 }, () => {
  test("reaches a socket whose node has died by its number, until it has handled the socket's end", async (t) => {
    const cluster = await startCluster(t, 1, { "recovery.skip_middlewares": true });
    const [node, victim] = [cluster.nodes[0], await cluster.addNode({ "recovery.skip_middlewares": true })];
    const worker = await countedWorker(t, cluster, node, { reconnects: true });
    await untilWorkers([victim], 1);
    const client = await connect(t, victim.url);
    const { values, untilValue } = collectValues(client);
    const [, number] = await worker.take("connected");
    worker.send(1, ["join", number, ["left"]], 2, emit("offset"));
    await untilValue("offset");
    worker.stallsAt = ([kind]) => kind === "disconnected";
    client.io.reconnection(false);
    await victim.stop("SIGKILL");
    await worker.take("disconnected");
    const send = (value) => ["send", number, ["value", value], 0, 0, 0, 0];
    worker.send(3, ["leave", number, ["left"]], 4, send("in flight"));
    worker.resume();
    worker.send(5, send("too late"));
    await worker.take("settled", 5);
    client.io.uri = node.url;
    await next(client.connect(), "connect");
    worker.send(6, emit("left", ["left"]), 7, emit("end"));
    await untilValue("end");
    assert.deepEqual(values, ["offset", "in flight", "end"]);
  });

  test("has 2,000 session writes applied in order, without a copy of the session for each one", async (t) => {
    const cluster = await startCluster(t, 1);
    const [node] = cluster.nodes;
    const worker = await countedWorker(t, cluster, node);
    const { values, untilValue } = collectValues(await connect(t, node.url));
    const [, number] = await worker.take("connected");
    const write = (set, remove = []) => ["set_session", number, set, remove];
    const ifSet = (key) => ["where", { [key]: 1 }, ...emit(key)];
    const peakMiB = () => readFileSync(`/proc/${node.child.pid}/status`, "utf8").match(/VmHWM:\s+(\d+)/)[1] / 1024;
    const before = peakMiB();
    const many = Array.from({ length: 2000 }, (_, at) => write({ [`k${at}`]: 1 }));
    const large = write({ large: "x".repeat(60_000) });
    for (const frame of many.slice(0, 500)) worker.send(frame);
    worker.send(...many.slice(500).flatMap((frame, at) => [frame, ["join", number, [`r${at}`]]]));
    worker.send(ifSet("k0"), write({}, ["k0"]), large, write({ last: 1 }));
    worker.send(...["k0", "k1999", "last"].map(ifSet));
    await untilValue("last");
    assert.deepEqual(values, ["k0", "k1999", "last"]);
    assert.equal((await worker.take("warning"))[2], "SessionTooLarge");
    assert.ok(peakMiB() - before < 50, `${peakMiB() - before} MiB`);
  });

  test("has its calls committed after a lost quorum, and its direct emits to rooms of a leave fail meanwhile", async (t) => {
    const cluster = await startCluster(t, 3, { "cluster.lease": "4s", "raft.propose_timeout": "2s" });
    const [node, ...others] = cluster.nodes;
    const worker = await countedWorker(t, cluster, node);
    const client = await connect(t, node.url);
    const { values, untilValue } = collectValues(client);
    const [, number] = await worker.take("connected");
    const ask = newAsk();
    worker.send(1, ["join", number, ["left", "closed", "kept"], ask]);
    await worker.answered(ask);
    for (const other of others) await pause(other.child);
    await worker.take("fenced");

    worker.send(2, ["leave", number, ["left"]], 3, ["sockets_leave", "/", ["closed"], [], ["closed"]]);
    const [, message, code] = await worker.take("warning");
    assert.deepEqual([/waits? for/.test(message), code], [true, "NoQuorum"], message);
    const direct = (room) => ["emit", "/", [room], [], ["value", `direct to ${room}`], 0, 16, 0, 0];
    worker.send(direct("left"), direct("closed"), direct("kept"));
    worker.send(4, ["join", number, ["new"]], 5, emit("waits", ["new"]), direct("kept"));
    await until("two direct emits", () => values.length === 2);

    for (const other of others) other.child.kill("SIGCONT");
    await worker.take("settled", 5);
    worker.send(...["left", "closed", "kept"].flatMap((room, at) => [6 + at, emit(room, [room])]));
    await untilValue("kept");
    assert.deepEqual(values, ["direct to kept", "direct to kept", "waits", "kept"]);
    const restores = ([kind, , rooms, isMember]) =>
      kind === "rooms" ? rooms.includes("left") : kind === "room" && isMember;
    assert.deepEqual(worker.frames.filter(restores), []);
  });

  test("acknowledges an event of its own node while a numbered done for another node is uncommitted", async (t) => {
    const cluster = await startCluster(t, 3, LONG_LEASE);
    const [node, ...others] = cluster.nodes;
    const worker = await countedWorker(t, cluster, node);
    await untilWorkers(cluster.nodes, 1);
    const [local, remote] = [await connect(t, node.url), await connect(t, others[0].url)];
    worker.stallsAt = ([kind]) => kind === "event";
    remote.emit("slow");
    await worker.take("event");
    for (const other of others) await pause(other.child);
    worker.send(1, ["done", 1]);
    const answer = local.emitWithAck("ping");
    const [, number, , , ack] = await worker.take("event");
    worker.send(["ack", number, ["pong"], 0, ack]);
    assert.equal(await within("the ack", answer), "pong");
  });

  test("makes all clients reconnect if its immediate effects are lost with its node while the quorum is lost", async (t) => {
    const settings = { "cluster.lease": "4s", "raft.propose_timeout": "2s" };
    const cluster = await startCluster(t, 3, settings);
    const [node, second, third] = cluster.nodes;
    const edge = await cluster.addNode(settings);
    const worker = await countedWorker(t, cluster, node);
    await untilWorkers(cluster.nodes, 1);
    const client = await connect(t, edge.url);
    const { values } = collectValues(client);
    for (const other of [second, third]) await pause(other.child);
    await worker.take("fenced");
    worker.send(emit("lost"));
    await worker.take("warning");

    // This ack follows the checkpoint on the channel to the client's node.
    const answer = client.emitWithAck("ping");
    const [, number, , , ack] = await worker.take("event");
    worker.send(["ack", number, [], 0, ack]);
    await within("the ack", answer);
    node.child.kill("SIGKILL");
    for (const other of [second, third]) other.child.kill("SIGCONT");
    await until("the warning", () => edge.output.includes("calls were lost while they waited for the quorum"));
    await until("the disconnect", () => !client.connected);
    assert.deepEqual(values, []);
  });

  test("loses no emit of a timer at a broken link and a stall, in both languages and with both handovers", async (t) => {
    const settings = { "cluster.lease": "4s" };
    const cluster = await startCluster(t, 1, settings);
    const [healthy, sick] = [cluster.nodes[0], await cluster.addNode(settings)];
    const network = new Network(t);
    const routes = [];
    for (const node of [sick, healthy]) routes.push(await network.addRoute("worker", node, node.addresses.gateway));
    const admitHealthy = await network.block(({ to }) => to === healthy, "refused");
    await countedWorker(t, cluster, healthy, { name: "of the client" });
    const client = await connect(t, healthy.url);

    const urls = routes.map(({ proxy }) => ({ workersUrl: `ws://${proxy}` }));
    const startTimer = async (app, FLOTILLA_HANDOVER) => {
      const EVENT = `${app} with ${FLOTILLA_HANDOVER}`;
      const received = [];
      client.on(EVENT, (number) => received.push(number));
      const worker = await cluster.worker(app, urls, { EVENT, FLOTILLA_HANDOVER, FLOTILLA_APPLICATION: "" });
      return { EVENT, received, sent: () => worker.output.match(/^sent \d+$/gm)?.length ?? 0 };
    };
    const apps = ["counting-timer.js", "counting_timer.py"];
    const timers = await Promise.all(apps.flatMap((app) => ["seamless", "reconnect"].map((it) => startTimer(app, it))));
    /** Waits until `count` of each timer is some emits beyond those that it has sent so far. */
    async function untilFurther(what, count) {
      const marks = timers.map(({ sent }) => sent() + 5);
      await until(what, () => timers.every((timer, at) => count(timer) >= marks[at]));
    }
    const untilSent = () => untilFurther("further emits", ({ sent }) => sent());
    const untilReceived = () => untilFurther("further numbers", ({ received }) => received.at(-1));

    await untilReceived();
    const repair = await network.block(({ to }) => to === sick, "dropped");
    await untilSent();
    await network.breakLinks(() => true);
    await repair();
    await untilReceived();

    await pause(sick.child);
    await admitHealthy();
    await untilReceived();
    sick.child.kill("SIGCONT");
    await sick.until("the end of the incarnation", () => sick.output.includes("registers again"));
    await untilReceived();
    for (const { EVENT, received } of timers) {
      const expected = received.map((_, at) => at + 1);
      assert.deepEqual(received, expected, EVENT);
    }
  });
});
