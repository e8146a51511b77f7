// The frames of presence in all packages, against a scripted node.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { Cluster, until, within } from "../lib/cluster.mjs";
import { SERVERS, reports, spawnApp } from "../lib/presence.mjs";
import { scriptedNode } from "../lib/scripted.mjs";
import { runJob } from "../python/push.mjs";

const WELCOME = { presence: true };
const NO_EVENTS = /no events until all nodes have presence.notify/g;
const HANDSHAKE = {
  url: "/socket.io/?EIO=4&transport=polling",
  headers: {},
  query: {},
  address: "127.0.0.1",
  port: 0,
  secure: false,
  issued: 0,
};
const CONNECTION = { ...HANDSHAKE, id: "c", protocol: 4, transport: "websocket", remote: false };
const MEMBER = { room: "doc:7", user: "ann", info: {}, since: "2026-01-01T00:00:00.000Z" };

const batch = (q, user) => ["presence", q, [{ seq: q, type: "joined", namespace: "/", room: "doc:7", user, at: "" }]];
const event = (ack, ...args) => ["event", 1, args, 0, ack];

/** Resolves to the next link, which has the socket 1. */
async function linkWithSocket(node, welcome, auth = {}) {
  const link = await node.link(welcome, ["connect", 1, 1, "s".repeat(20), "/", 0, auth, CONNECTION, [], {}, {}]);
  await link.take("accept");
  link.send(["connected", 1]);
  return link;
}

async function start(t, server, env) {
  const [cluster, node] = [new Cluster(), await scriptedNode(t)];
  t.after(() => cluster.stop());
  // The long time keeps a busy machine from ending a handler of a stopping worker.
  return [node, spawnApp(cluster, server, [node], { FLOTILLA_WORKER_DRAIN_TIMEOUT: "60000", ...env })];
}

async function withFrames(t, server) {
  const [node, worker] = await start(t, server);
  let link = await linkWithSocket(node, WELCOME);
  const began = () => reports(worker, "began").map(({ seq }) => seq);
  const untilBegun = (seq) => worker.until(`the batch ${seq}`, () => began().includes(seq));
  const verdict = async () => (await link.take("verdict")).slice(1);

  await t.test("the emits of the handler come before its verdict", async () => {
    assert.equal(link.hello.presence, true);
    link.send(batch(1, "ann"));
    assert.deepEqual((await link.take("emit"))[4], ["heard", batch(1, "ann")[2]]);
    assert.deepEqual(await verdict(), [1, null]);
  });

  await t.test("a handler that throws refuses its batch with a short and valid text", async () => {
    link.send(batch(2, "broken"));
    const [q, refusal] = await verdict();
    assert.deepEqual([q, refusal.length, refusal.isWellFormed()], [2, 100, true]);
    await worker.until("the error", () => /so the cluster repeats its events/.test(worker.output));
  });

  await t.test("behind a slow handler, events go on, and only the newest batch waits", async () => {
    link.send(batch(3, "slow"));
    await untilBegun(3);
    link.send(batch(4, "ann"), batch(5, "ann"), batch(6, "ann"));
    for (const q of [4, 5]) assert.deepEqual(await verdict(), [q, "its handler is still busy with an earlier batch"]);
    link.send(event(1, "pid"));
    await link.take("ack");
    link.send(event(0, "proceed"));
    for (const q of [3, 6]) assert.deepEqual(await verdict(), [q, null]);
    await untilBegun(6);
    assert.deepEqual(began(), [1, 2, 3, 6]);
  });

  await t.test("members fails with the code of the node, and asks again if no code has come", async () => {
    link.send(event(2, "members", { to: "doc:7" }));
    link.send(["answered", (await link.take("members"))[3], false]);
    const [, namespace, rooms, ask] = await link.take("members");
    assert.deepEqual([namespace, rooms], ["/", ["doc:7"]]);
    link.send(["warning", "no quorum", "NoQuorum", ask, 0], ["answered", ask, false]);
    assert.deepEqual((await link.take("ack"))[2], ["NoQuorum"]);
  });

  await t.test("a handler outlasts its link, and no batch of the next link runs beside it", async () => {
    link.send(batch(7, "curious"));
    await link.take("members");
    link.ws.terminate();
    link = await node.link(WELCOME, batch(8, "ann"));
    const [, , , ask] = await link.take("members");
    link.send(["answer", ask, [[MEMBER]], 0], ["answered", ask, true]);
    assert.deepEqual(await verdict(), [8, null]);
    await untilBegun(8);
    assert.match(worker.output, /^heard .*"seq": ?7,[^]*^began .*"seq": ?8,/m);
    assert.deepEqual(reports(worker, "saw"), [MEMBER]);
  });

  await t.test("a socket that ends sends no leave, although its handler asks for one", async () => {
    for (const end of [["disconnected", 1, "transport close"], event(0, "kick")]) {
      link.ws.terminate();
      link = await linkWithSocket(node, WELCOME, { user: "ann" });
      link.send(end);
      if (end[0] === "event") {
        await until("a disconnect", () => link.frames.some(([kind]) => kind === "disconnect"));
        link.send(["disconnected", 1, "server namespace disconnect"]);
      }
      // The handlers of a connection start in order, so this one follows that of `disconnect`.
      link.send(["connect", 2, 1, "t".repeat(20), "/other", 0, {}, CONNECTION, [], {}, {}]);
      await until("a socket", () => link.frames.some(([kind]) => kind === "accept"));
      assert.ok(!link.frames.some(([kind]) => kind === "leave"), JSON.stringify(link.frames));
    }
  });

  await t.test("a node that does not notify workers gives one warning", async () => {
    for (let times = 0; times < 2; times++) {
      link.ws.terminate();
      link = await linkWithSocket(node, { presence: false });
      await worker.until("the warning", () => worker.output.match(NO_EVENTS));
    }
  });

  await t.test("a stopping worker finishes its handler", async () => {
    link.ws.terminate();
    link = await node.link(WELCOME, batch(9, "curious"));
    const [, , , ask] = await link.take("members");
    const ended = worker.stop("SIGTERM");
    await until("the release", () => link.isReleased);
    link.send(["answer", ask, [[]], 0]);
    assert.deepEqual(await verdict(), [9, null]);
    assert.equal(await ended, 0);
    assert.equal(worker.output.match(NO_EVENTS).length, 1);
  });
}

describe("the frames of presence", () => {
  for (const server of SERVERS) test(server, (t) => withFrames(t, server));
});

for (const server of ["Node.js", "worker"]) {
  test(`${server}: a worker without a handler refuses each batch`, async (t) => {
    const [node] = await start(t, server, { NO_HANDLER: "1" });
    const link = await node.link(WELCOME, batch(1, "ann"));
    assert.match((await link.take("verdict"))[2], /no handler/);
  });
}

const nextWarning = async () => (await within("a warning", once(process, "warning")))[0].message;

test("Node.js: members ends without a link, and a late handler is warned of the setting", async (t) => {
  const node = await scriptedNode(t);
  const io = new Server({ flotilla: { handover: "seamless", url: node.workersUrl, key: "key" } });
  t.after(() => io.close());
  await assert.rejects(io.timeout(1).in("doc:7").members(), { code: "Unreachable", message: /has not started/ });
  await Promise.all([io.start(), node.link({ ...WELCOME, presence: false })]);
  await assert.rejects(io.timeout(1).in("doc:7").members(), { code: "Unreachable", message: /no node has answered/ });
  io.onPresence(() => {});
  assert.match(await nextWarning(), /until all nodes have presence.notify = "application"/);
  await io.close();
  await assert.rejects(io.in("doc:7").members(), { code: "Unreachable", message: /has stopped/ });
});

test("Node.js: without a cluster, members fails and onPresence warns", async () => {
  const io = new Server({ flotilla: false });
  await assert.rejects(io.in("doc:7").members(), { code: "NoCluster", message: /FLOTILLA_URL/ });
  for (const target of [io.local.in("doc:7"), io.timeout(1), io.of(/^\/team-/).in("doc:7")])
    await assert.rejects(target.members(), { code: "BadTarget" });
  assert.throws(() => io.onPresence("handler"), TypeError);
  io.onPresence(() => {});
  assert.match(await nextWarning(), /runs without a cluster/);
});

test("Python: without a cluster or before the start, members fails and on_presence warns", async (t) => {
  const code = `
import asyncio, os, flotilla_socketio as socketio, flotilla_worker

def show(call):
    try:
        result = call()
        print("result", asyncio.run(result) if asyncio.iscoroutine(result) else result)
    except Exception as error:
        print("result", type(error).__name__, getattr(error, "code", ""))

async def coroutine(events): pass

sio = socketio.Server(async_mode="threading")
sio.on_presence(print)
show(lambda: sio.on_presence(coroutine))
show(lambda: sio.members(to="doc:7"))
show(lambda: sio.members(to="doc:7", ignore_queue=True))
show(lambda: socketio.AsyncServer(async_mode="asgi").members(room="doc:7"))
show(lambda: flotilla_worker.Worker().members(to="doc:7"))
os.environ["FLOTILLA_URL"] = "${(await scriptedNode(t)).workersUrl}"
show(lambda: socketio.Server(async_mode="threading").members(to="doc:7"))`;
  const [exit, output] = await runJob(t, code, {});
  assert.equal(exit, 0, output);
  assert.match(output, /on_presence gets no events, because this server runs without a cluster/);
  assert.deepEqual(
    [...output.matchAll(/^result (.*?) ?$/gm)].map(([, result]) => result),
    [
      "TypeError",
      "ConfigurationError",
      "ClusterError BadTarget",
      "ConfigurationError",
      "ClusterError Unreachable",
      "ClusterError Unreachable",
    ],
  );
});
