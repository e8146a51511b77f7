// A join or a leave counts for an emit that its handler causes in another process. Official servers with Redis are the control.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createConnection, createServer } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { Cluster, path, startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { startRedis } from "../lib/redis.mjs";

const ROUNDS = process.env.LONG ? 1000 : 10;
const KINDS = ["Node.js", "asyncio", "threading", "gevent"];
const CONNECTS_AT_ONCE = 10;
const PUSH = { "push.address": "127.0.0.1:0" };
const SKIPPED_NODE = /a node is slow to confirm the joins of its workers/;
/** Emits of workers pass no barrier. On a short network, one can overtake the change if a node has to wait for the CPU. */
const KNOWN_RACE = { todo: "the emit can reach the client's node before the change does" };
let lastRoom = 0;
const newRoom = () => `room ${++lastRoom}`;

async function listen(t, onConnection) {
  const server = createServer({ noDelay: true }, onConnection).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  return server.address().port;
}

async function call(node, name, body) {
  const request = { method: "POST", body: JSON.stringify(body) };
  const response = await fetch(`http://${node.addresses.push}/v1/${name}`, request);
  const text = await response.text();
  assert.ok(response.ok, text);
  return JSON.parse(text);
}

const emitAt = (node, to, event, argument) => call(node, "emit", { to: { rooms: [to] }, event, args: [argument] });

/** Three nodes whose messages to each other take `ms`. */
async function startDistantCluster(t, ms) {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const delay = (from, to) => {
    from.on("data", (bytes) => setTimeout(() => to.write(bytes), ms));
    from.on("error", () => {}).on("close", () => to.destroy());
  };
  for (let count = 0; count < 3; count++) {
    const address = await cluster.reserve();
    const port = await listen(t, (peer) => {
      const node = createConnection({ host: "127.0.0.1", port: Number(address.split(":")[1]), noDelay: true });
      delay(peer, node);
      delay(node, peer);
    });
    await cluster.addNode({ ...PUSH, "cluster.address": address, "cluster.advertise": `127.0.0.1:${port}` });
  }
  return cluster.start(3);
}

/** Starts two processes of the application: workers of the first two nodes, or else servers with Redis. */
async function startSite(t, kind, cluster, redis, env) {
  const queues = [];
  const site = { cluster, emit: undefined };
  /** Passes a job to a process other than the one that has started it. */
  site.emitInOtherProcess = (job, from) => queues.find((it) => it !== from).write(`${JSON.stringify(job)}\n`);
  let calls = 0;
  /** Runs a job at the next node. `sendNews` makes the call that must see the change. */
  const byHttp =
    (sendNews) =>
    async ({ room, id, untilFile }) => {
      const node = cluster.nodes[calls++ % cluster.nodes.length];
      await sendNews(node, room, id);
      await emitAt(node, id, "end", room);
      if (untilFile) writeFileSync(untilFile, "");
    };
  site.emitByHttp = byHttp((node, room) => emitAt(node, room, "news", room));
  site.readByHttp = byHttp(async (node, room, id) => {
    const { total } = await call(node, "sockets", { to: { rooms: [room] } });
    if (total === 1) await emitAt(node, id, "news", room);
  });
  const JOBS = await listen(t, (queue) => {
    queues.push(queue.on("error", () => {}));
    createInterface({ input: queue })
      .on("error", () => {})
      .on("line", (line) => site.emit(JSON.parse(line), queue));
  });
  const file = path(`test/apps/${kind === "Node.js" ? "early-joins.js" : "early_joins.py"}`);
  const own = redis ? { REDIS: redis.url } : { NODE_OPTIONS: `--require "${path("node/register.js")}"` };
  const apps = [0, 1].map((at) =>
    cluster.spawn(file, redis ? [] : [cluster.nodes[at]], { KIND: kind, JOBS, ...own, ...env }),
  );
  t.after(() => Promise.all(apps.map((app) => app.stop("SIGKILL"))));
  const ports = await Promise.all(apps.map((app) => app.until("a port", () => /^port (\d+)/m.exec(app.output))));
  await until("both queues", () => queues.length === 2);
  if (!redis) await untilWorkers(cluster.nodes, 2);
  // The third node has no worker.
  site.urls = redis ? ports.map(([, port]) => `http://127.0.0.1:${port}`) : cluster.nodes.map(({ url }) => url);
  if (redis) for (const url of site.urls) await untilSubscribed(await connect(t, url), site);
  return site;
}

/** A server subscribes to Redis in the background, in Python only after its first client. */
async function untilSubscribed(client, site) {
  let hasHeard = false;
  client.once("end", () => (hasHeard = true));
  site.emit = site.emitInOtherProcess;
  await until("a subscription", () => hasHeard || void client.emit("job", { change: "join", room: newRoom() }));
}

/** Resolves to the events that the client gets for this room, up to the end of the job. */
async function eventsOf(client, room, start) {
  const events = [];
  const note = (event, about) => about === room && events.push(event);
  client.onAny(note);
  start();
  while (events.at(-1) !== "end") await next(client, "end");
  client.offAny(note);
  return events.join();
}

/** Runs the job for a client of each server, `rounds` times in all, and expects these events each time. */
async function expectForEachJob(t, site, job, expected, rounds = ROUNDS) {
  const wrong = [];
  for (const [place, url] of site.urls.entries()) {
    const client = await connect(t, url);
    for (let round = 0; round < rounds / site.urls.length; round++) {
      const room = newRoom();
      if (job.change === "leave") await ask(client, "join", room);
      const untilFile = job.blocks ? join(site.cluster.directory, room) : undefined;
      const events = await eventsOf(client, room, () => client.emit("job", { ...job, room, untilFile }));
      if (events !== expected) wrong.push(`server ${place}: ${events}`);
    }
    client.close();
  }
  assert.deepEqual(wrong, []);
}

async function checkJobs(t, site, emit, sender, { rounds, todo } = {}) {
  const check = (name, job, expected) =>
    t.test(`${name}, by ${sender}`, { todo }, (t) => {
      site.emit = emit;
      return expectForEachJob(t, site, job, expected, rounds);
    });
  await check("a job reaches the socket that has joined", { change: "join" }, "news,end");
  await check("a job does not reach the socket that has left", { change: "leave" }, "end");
  await check("a job reaches the socket whose handler blocks", { change: "join", blocks: true }, "news,end");
}

async function checkConnects(t, site, emit) {
  await t.test("an emit right after connect reaches the room of the connection handler", async (t) => {
    const visit = async (_, number) => {
      const room = newRoom();
      const client = open(t, site.urls[number % site.urls.length], { auth: { user: room } });
      const events = await eventsOf(client, room, () => client.once("connect", () => emit({ room, id: client.id })));
      client.close();
      return events;
    };
    for (let count = 0; count < ROUNDS; count += CONNECTS_AT_ONCE) {
      const results = await Promise.all(Array.from({ length: CONNECTS_AT_ONCE }, visit));
      assert.deepEqual(new Set(results), new Set(["news,end"]));
    }
  });
}

test("official servers with Redis", async (t) => {
  const [redis, processes] = [await startRedis(t), new Cluster()];
  t.after(() => processes.stop());
  for (const kind of process.env.LONG ? KINDS : KINDS.slice(0, 2)) {
    await t.test(kind, async (t) => {
      const site = await startSite(t, kind, processes, redis);
      await checkConnects(t, site, site.emitInOtherProcess);
      await checkJobs(t, site, site.emitInOtherProcess, "another server");
    });
  }
});

test("workers", async (t) => {
  const cluster = await startCluster(t, 3, PUSH);
  for (const kind of KINDS) {
    await untilWorkers(cluster.nodes, 0);
    await t.test(kind, async (t) => {
      const site = await startSite(t, kind, cluster);
      await checkJobs(t, site, site.emitByHttp, "the HTTP API");
      if (kind === "Node.js") await checkJobs(t, site, site.readByHttp, "a read of the HTTP API");
      // Not first, because the first call of `fetch` takes longer than the handlers.
      await checkConnects(t, site, site.emitByHttp);
    });
  }
});

test("workers with direct delivery", async (t) => {
  const cluster = await startCluster(t, 3, { ...PUSH, "namespaces./.delivery": "direct" });
  const site = await startSite(t, "Node.js", cluster);
  await checkJobs(t, site, site.emitByHttp, "the HTTP API");
});

test("calls skip a frozen node with a worker, and wait for it again when it responds", async (t) => {
  const cluster = await startCluster(t, 3, PUSH);
  const site = await startSite(t, "Node.js", cluster);
  const [caller, frozen] = cluster.nodes;
  await emitAt(caller, newRoom(), "news");
  frozen.child.kill("SIGSTOP");
  await emitAt(caller, newRoom(), "news");
  await caller.until("a warning", () => SKIPPED_NODE.test(caller.output));
  frozen.child.kill("SIGCONT");
  // The node responds to the barrier before it can commit this join.
  await ask(await connect(t, frozen.url), "join", newRoom());
  await checkJobs(t, site, site.readByHttp, "a read of the HTTP API");
});

test("with always_connect, Python's first join does not release the CONNECT before the second", async (t) => {
  const cluster = await startCluster(t, 3, PUSH);
  for (const kind of KINDS.slice(1)) {
    await untilWorkers(cluster.nodes, 0);
    await t.test(kind, async (t) => {
      const site = await startSite(t, kind, cluster, undefined, { ALWAYS_CONNECT: "1" });
      await checkConnects(t, site, site.emitByHttp);
    });
  }
});

test("workers whose nodes are 3 ms apart", async (t) => {
  const cluster = await startDistantCluster(t, 3);
  for (const kind of KINDS) {
    await untilWorkers(cluster.nodes, 0);
    await t.test(kind, async (t) => {
      const site = await startSite(t, kind, cluster);
      await checkJobs(t, site, site.emitInOtherProcess, "another worker", KNOWN_RACE);
    });
  }
});

test("workers whose nodes are 60 ms apart", async (t) => {
  const cluster = await startDistantCluster(t, 60);
  for (const kind of KINDS) {
    await untilWorkers(cluster.nodes, 0);
    await t.test(kind, async (t) => {
      const site = await startSite(t, kind, cluster);
      const rounds = site.urls.length;
      await checkJobs(t, site, site.emitInOtherProcess, "another worker", { rounds });
      await t.test("an emit before the join does not reach the socket", (t) =>
        expectForEachJob(t, site, { change: "join", announces: true }, "news,end", rounds),
      );
      if (kind === "Node.js") await checkJobs(t, site, site.readByHttp, "a read of the HTTP API", { rounds });
    });
  }
});

test("a connect takes one log entry for its socket, and one for the join and the emit of its handler", async (t) => {
  const cluster = await startCluster(t, 3);
  const site = await startSite(t, "Node.js", cluster);
  const index = async () => Math.max(...(await Promise.all(cluster.nodes.map(appliedIndex))));
  const appliedIndex = (node) => node.metric("flotilla_raft_applied_index");
  for (const url of site.urls) {
    const entries = [];
    for (let round = 0; round < 9; round++) {
      const before = await index();
      await next(open(t, url, { auth: { user: newRoom(), greets: true } }), "hello");
      entries.push((await index()) - before);
    }
    // The median, because the cluster has entries of its own.
    assert.equal(entries.toSorted()[4], 2, `${entries}`);
  }
});
