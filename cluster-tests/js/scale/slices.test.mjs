// Calls for more than 20,000 sockets. The tests share one cluster, and run in this order.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, before, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { FLOTILLA, PATIENT, untilWorkers } from "../../../workers/test/lib/cluster.mjs";
import { newAsk, rawWorker } from "../../../workers/test/lib/raw-worker.mjs";
import { serve } from "../../../workers/test/lib/servers.mjs";
import { again, until } from "../../../workers/test/lib/until.mjs";
import { pause } from "../../../workers/test/lib/pause.mjs";
import { call, connect, heardBy, note, ok } from "../push/push.mjs";
import { range } from "../storms/setups.mjs";
import { Site } from "./site.mjs";

const PREPARED = 20_100;
/** Socket ids are random, so these clients are in different slices. */
const CLIENTS = 18;
/** A join for all sockets takes more log entries than this. */
const MIN_SLICES = 20;
const EVERYONE = { everyone: true };

/** Only `make test-long` has the CPU time for recovery and for Python. */
const IS_LONG = process.env.LONG === "1";

const site = new Site(FLOTILLA, PREPARED, [IS_LONG ? "recovery" : "plain"]);
const { cluster, nodes } = site;

before(async () => {
  await site.startNodes({
    ...PATIENT,
    apps: "gateway",
    "cluster.lease": "1h",
    "raft.durability": "os",
    "raft.propose_timeout": "10s",
  });
});
after(() => site.stop());

/** @param {object} node @param {string} room */
const sizeOf = async (node, room) => (await ok(node, "sockets", { to: { rooms: [room] }, limit: 1 })).total;

/** @param {import("node:test").TestContext} t @param {string[]} [rooms] */
async function connectClients(t, rooms) {
  await untilWorkers(nodes, 1);
  return Promise.all(range(CLIENTS).map((at) => connect(t, nodes[at % 3], { sub: `live${at}`, rooms })));
}

/**
 * Emits to a room until `running` has ended. Resolves to the numbers of the emits that only some clients received.
 * @param {Promise<unknown>} running @param {string} room @param {object[]} clients
 */
async function partialEmitsDuring(running, room, clients) {
  let hasEnded = false;
  let count = 0;
  async function emitInTurn() {
    while (!hasEnded) await ok(nodes[1], "emit", note({ rooms: [room] }, count++));
  }
  await Promise.all([running.finally(() => (hasEnded = true)), emitInTurn()]);
  const heard = await heardBy(nodes[1], clients);
  return range(count).filter((number) => new Set(heard.map((numbers) => numbers.includes(number))).size > 1);
}

/**
 * Begins a join for all sockets, and pauses `victim` between its first and its last slice.
 * @param {object} caller @param {object} victim @param {object} witness a node that keeps running
 */
function interruptJoin(caller, victim, witness) {
  const index = () => witness.metric("flotilla_raft_commit_index");
  return again("a fault in the middle of a call", async () => {
    const room = randomUUID();
    const send = (node) => call(node, "join", { to: EVERYONE, rooms: [room] }, { "idempotency-key": room });
    const firstIndex = await index();
    const response = send(caller).catch(() => "no response");
    await until("the first slice", async () => (await sizeOf(witness, room)) > 0);
    await pause(victim.child);
    if ((await index()) - firstIndex < MIN_SLICES) return { room, response, send };
    victim.child.kill("SIGCONT");
    await response;
    return undefined;
  });
}

/** Retries as a backend does during an election. @param {() => Promise<{status: number}>} send */
function retry(send) {
  let response;
  return until(
    "a final response",
    async () => (response = await send()).status < 500 && response,
    () => response,
  );
}

/** The room that has all prepared sockets, from the first test on. */
let fullRoom;

test("beside a Node.js worker", async (t) => {
  const io = await serve(t, cluster, { node: nodes[2] });
  const clients = await connectClients(t);

  await t.test("another caller's emit passes a call, and 200 means that all sockets are changed", async () => {
    await again("an emit between two slices", async () => {
      fullRoom = randomUUID();
      const size = site.push("join", { to: EVERYONE, rooms: [fullRoom] }).then(() => sizeOf(nodes[0], fullRoom));
      const partial = await partialEmitsDuring(size, fullRoom, clients);
      assert.equal(await size, PREPARED + CLIENTS);
      return partial.length > 0;
    });
  });

  await t.test("an emit does not overtake the worker's socketsJoin or socketsLeave", async () => {
    io.to("stage").emit("note", "before the join");
    io.socketsJoin("stage");
    io.to("stage").emit("note", "after the join");
    io.socketsLeave("stage");
    io.to("stage").emit("note", "after the leave");
    io.emit("note", "end");
    await until("the last emit", () => clients.every(({ heard }) => heard.includes("end")));
    for (const { heard } of clients) assert.deepEqual(heard.splice(0), ["after the join", "end"]);
    assert.equal(await sizeOf(nodes[2], "stage"), 0);
  });

  await t.test("the response has the failed joins of all slices", async () => {
    const to = { rooms: clients.slice(0, 3).map(({ id }) => id) };
    // These sockets are in the room of their user and in `fullRoom`, and perhaps in those of earlier attempts.
    const [{ rooms: present }] = (await ok(nodes[0], "sockets", { to })).sockets;
    const rooms = range(16_384 - present.filter((room) => !to.rooms.includes(room)).length).map(String);
    assert.deepEqual(await ok(nodes[0], "join", { to, rooms }), {});
    const response = await ok(nodes[1], "join", { to: EVERYONE, rooms: ["last"] });
    assert.deepEqual(response.failed_joins, [{ call: 0, sockets: 3 }]);
    assert.equal(await sizeOf(nodes[1], "last"), PREPARED + CLIENTS - 3);
    await ok(nodes[0], "leave", { to, rooms });
  });

  await t.test("a batch stays whole", async () => {
    const batch = site.push("batch", { calls: [{ join: { to: EVERYONE, rooms: ["whole"] } }] });
    assert.deepEqual(await partialEmitsDuring(batch, "whole", clients), []);
    assert.equal(await sizeOf(nodes[0], "whole"), PREPARED + CLIENTS);
  });

  await t.test("an emit does not overtake the worker's disconnectSockets", async () => {
    await site.push("leave", { to: { rooms: clients.map(({ id }) => id) }, rooms: [fullRoom] });
    io.emit("note", "before");
    // The call has slices, because it also visits the excluded sockets. Later tests need those.
    io.except(fullRoom).disconnectSockets();
    io.emit("note", "after");
    await until("the disconnects", () => clients.every(({ active }) => !active));
    for (const { heard } of clients) assert.deepEqual(heard, ["before"]);
  });
});

test("beside a worker that speaks the protocol itself", async (t) => {
  await untilWorkers(nodes, 0);
  const calls = { process: randomUUID(), link: 1, sent: 0 };
  const worker = await rawWorker(t, cluster, nodes[0], { calls });
  const clients = await connectClients(t);
  const joinAll = (room) => ["sockets_join", "/", [], [fullRoom], [room]];

  await t.test("the reports of a call do not undo a later leave in the worker", async () => {
    const ask = newAsk();
    const numbers = clients.map(({ id }) => worker.sockets.get(id));
    for (const number of numbers) await worker.take("connected", number);
    worker.send(joinAll("deck"), ...numbers.map((it) => ["leave", it, ["deck"]]), [
      "sockets_join",
      "/",
      [],
      [],
      [],
      ask,
    ]);
    await worker.answered(ask);
    const lastReport = (number) => worker.frames.findLast(([kind, socket]) => kind === "room" && socket === number);
    await until("the corrections", () => numbers.every((number) => lastReport(number)?.[3] === false));
  });

  await t.test("an emit does not overtake a call from the worker's previous link", async (t) => {
    worker.send(1, ["sockets_join", "/", [], [], ["hold"]]);
    await until("the first slice", async () => (await sizeOf(nodes[1], "hold")) > 0);
    const relinked = await rawWorker(t, cluster, nodes[1], { calls: { ...calls, link: 2, sent: 1 } });
    assert.equal(relinked.welcome.settled, 1);
    relinked.send(2, ["emit", "/", ["hold"], [], ["note", "joined"], 0, 0, 0, 0]);
    await until("the emit", () => clients.every(({ heard }) => heard.includes("joined")));
  });
});

test("an emit does not overtake close_room of a Python worker", { skip: !IS_LONG }, async (t) => {
  await untilWorkers(nodes, 0);
  await cluster.worker("closing_room.py", [nodes[1]]);
  const clients = await connectClients(t, [fullRoom]);
  assert.equal(await sizeOf(nodes[1], fullRoom), PREPARED + CLIENTS);
  clients[0].emit("close", fullRoom);
  await until("the last emit", () => clients.every(({ heard }) => heard.includes("closed")));
  for (const { heard } of clients) assert.deepEqual(heard, ["closed"]);
  assert.equal(await sizeOf(nodes[1], fullRoom), 0);
});

test("the cluster finishes the call of a killed leader, and a retry at another node waits for that", async () => {
  await until("the ends of the clients", async () => (await site.push("sockets", { to: EVERYONE })).total === PREPARED);
  const leader = await until("a leader", async () => nodes[(await site.metrics("raft_is_leader")).indexOf(1)]);
  const survivor = nodes.find((node) => node !== leader);
  const { room, response, send } = await interruptJoin(leader, leader, survivor);
  await leader.stop("SIGKILL");
  assert.equal(await response, "no response");
  assert.deepEqual(await retry(() => send(survivor)), { status: 200, repeated: true });
  assert.equal(await sizeOf(survivor, room), PREPARED);
});

test("without a quorum, a begun call fails with Timeout, and the cluster finishes it later without a retry", async () => {
  const [caller, other, ...rest] = nodes.filter(({ child }) => child.signalCode === null);
  await Promise.all(rest.map((node) => node.stop("SIGKILL")));
  const { room, response } = await interruptJoin(caller, other, caller);
  assert.equal((await response).error?.code, "Timeout");
  other.child.kill("SIGCONT");
  const page = { to: { rooms: [room] }, limit: 1 };
  await until("the last slice", async () => (await call(caller, "sockets", page)).total === PREPARED || delay(500));
});
