// Workers whose application still sets a Redis adapter or manager carry out the calls that other services publish.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { createAdapter } from "@socket.io/redis-adapter";
import { Emitter } from "@socket.io/redis-emitter";
import Redis from "ioredis";
import { ClusterAdapterWithHeartbeat, MessageType } from "socket.io-adapter";
import { ask, connect, next } from "../lib/clients.mjs";
import { startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";
import { portReserver } from "../lib/ports.mjs";
import { printedWarnings } from "../lib/printed-warnings.mjs";
import { isPython, spawnApp, startApp, startRedis } from "../lib/redis.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const KINDS = ["classic", "sharded", "streams", "asyncio", "flask"];
const RECOVERY = { "namespaces./.recovery.max_age": "1m" };
const READING = { FLOTILLA_ADAPTER: "" };

async function listener(t, url) {
  const client = Object.assign(await connect(t, url), { heard: [], probes: new Set() });
  client.on("said", (text, detail) => {
    if (text === "probe") client.probes.add(detail);
    else client.heard.push(Buffer.isBuffer(detail) ? `${text} ${detail}` : text);
  });
  client.pid = await ask(client, "pid");
  return client;
}

let probes = 0;

/** No adapter tells when it has subscribed. A probe also shows that the sender's earlier emits have arrived. */
function untilHeard(say, clients, room = "hall") {
  const probe = ++probes;
  return until(`an emit to ${room}`, async () => {
    await say(room, "probe", probe);
    return clients.every((client) => client.probes.has(probe));
  });
}

const sayWith =
  (client) =>
  (...args) =>
    ask(client, "say", ...args);

function redisClient(t, url) {
  const client = new Redis(url).on("error", () => {});
  t.after(() => client.disconnect());
  return client;
}

const warningsOf = ({ output }) => output.split("\n").filter((line) => /cannot receive|cannot be read/i.test(line));

describe("broadcasts through Redis", { concurrency: 2 }, () => {
  for (const KIND of KINDS) {
    test(`reach each client once, and old servers do not wait for the workers: ${KIND}`, async (t) => {
      const [cluster, { url: REDIS }] = await Promise.all([startCluster(t, 1, RECOVERY), startRedis(t)]);
      const [node] = cluster.nodes;
      const env = { KIND, REDIS, ...READING };
      const [old, worker] = await Promise.all([startApp(cluster, undefined, env), startApp(cluster, node, env)]);
      const [outsider, ann, bob] = await Promise.all([old, node, node].map(({ url }) => listener(t, url)));
      // During the last deployment of a migration, this worker sends each call both to the cluster and to Redis.
      const keeping = await startApp(cluster, node, { KIND, REDIS });
      const eve = await until("a client of the second worker", async () => {
        const client = await listener(t, node.url);
        return client.pid === keeping.pid ? client : void client.close();
      });
      const clients = [outsider, ann, bob, eve];
      await untilHeard(sayWith(outsider), clients);
      await untilHeard(sayWith(eve), clients);

      await ask(outsider, "say", "hall", "all", Buffer.from("bytes"));
      await ask(outsider, "others", ann.id, "not ann");
      await untilHeard(sayWith(outsider), [ann], ann.id);
      await ask(outsider, "say", ann.id, "only ann");
      await untilHeard(sayWith(outsider), clients);
      await ask(eve, "say", "hall", "kept");
      await untilHeard(sayWith(eve), clients);
      await ask(ann, "say", "hall", "cluster");
      await untilHeard(sayWith(ann), [ann, bob, eve]);
      await untilHeard(sayWith(outsider), clients);
      const others = ["all bytes", "not ann", "kept", "cluster"];
      assert.deepEqual(
        clients.map(({ heard }) => heard),
        [others.slice(0, 3), ["all bytes", "only ann", "kept", "cluster"], others, others],
      );
      assert.doesNotMatch(worker.output, /warning|cannot|another service/i);

      if (isPython(KIND)) return;
      // The worker that keeps the adapter sends this event both to the cluster and to Redis.
      await ask(eve, "announce", "announced");
      await until("the server-side event", () => ann.heard.includes("announced"));
      await untilHeard(sayWith(eve), clients);
      await untilHeard(sayWith(outsider), clients);
      assert.deepEqual(ann.heard.slice(4), ["announced"]);
      // The sharded adapter counts the subscribers of its broadcasts, so the worker answers with no sockets.
      assert.equal(await ask(outsider, "serverCount"), KIND === "sharded" ? 3 : 2);
      assert.deepEqual((await ask(outsider, "sockets")).sort(), [outsider.id, eve.id].sort());
      for (const client of clients) client.on("poll", (answer) => answer(client.id));
      assert.deepEqual((await ask(outsider, "poll", "hall")).sort(), [outsider.id, eve.id].sort());
      assert.deepEqual((await ask(outsider, "servers")).filter(Boolean), [keeping.pid]);
    });

    test(`follow the joins, leaves and disconnects of another server: ${KIND}`, async (t) => {
      const [cluster, { url: REDIS }] = await Promise.all([startCluster(t, 1, RECOVERY), startRedis(t)]);
      const [node] = cluster.nodes;
      const env = { KIND, REDIS, ...READING };
      const [old, worker] = await Promise.all([startApp(cluster, undefined, env), startApp(cluster, node, env)]);
      const [outsider, stranger, ann, bob] = await Promise.all(
        [old, old, node, node].map(({ url }) => listener(t, url)),
      );
      await untilHeard(sayWith(outsider), [ann, bob]);

      await ask(outsider, "join", ann.id, "staff");
      await untilHeard(sayWith(outsider), [ann], "staff");
      await ask(bob, "say", "staff", "joined");
      await until("the emit through the cluster", () => ann.heard.length > 0);
      await ask(outsider, "leave", ann.id, "staff");
      await ask(outsider, "say", "staff", "after the leave");
      await ask(outsider, "join", bob.id, "crew");
      await untilHeard(sayWith(outsider), [bob], "crew");
      await ask(outsider, "empty", "crew");
      await ask(outsider, "say", "crew", "after the closing");
      // This call concerns only the old server.
      await Promise.all([next(stranger, "disconnect"), ask(outsider, "ban", stranger.id)]);
      await untilHeard(sayWith(outsider), [ann, bob]);
      await ask(bob, "say", "staff", "through the cluster");
      await untilHeard(sayWith(bob), [ann, bob]);
      assert.deepEqual([ann.heard, bob.heard], [["joined"], []]);

      await Promise.all([next(ann, "disconnect"), ask(outsider, "ban", ann.id)]);
      assert.equal(ann.active, false);
      await untilHeard(sayWith(outsider), [bob]);
      assert.doesNotMatch(worker.output, /warning|cannot|another service/i);
      if (isPython(KIND) || KIND === "streams") return;
      await ask(outsider, "announce", "announced");
      await untilHeard(sayWith(outsider), [bob]);
      assert.deepEqual(bob.heard, ["announced"]);
    });

    test(`arrive once Redis is reachable, after one warning: ${KIND}`, async (t) => {
      const [cluster, port] = await Promise.all([startCluster(t, 1), (await portReserver(t))()]);
      const [node] = cluster.nodes;
      const env = { KIND, REDIS: `redis://127.0.0.1:${port}`, ...READING };
      const worker = await startApp(cluster, node, { ...env, IMPATIENT: "1" });
      const client = await listener(t, node.url);
      await untilHeard(sayWith(client), [client]);
      await worker.until("the warning", () => warningsOf(worker).length > 0);

      await startRedis(t, port);
      const outsider = await listener(t, (await startApp(cluster, undefined, env)).url);
      await untilHeard(sayWith(outsider), [client]);
      assert.equal(warningsOf(worker).length, 1, worker.output);
      assert.doesNotMatch(worker.output, /Traceback|missing 'error' handler/);
      await within("the exit", worker.stop("SIGTERM"), () => worker.output);
    });
  }

  for (const KIND of ["classic", "asyncio", "flask"])
    test(`of a job continue after a seamless handover, and are not recovered: ${KIND}`, async (t) => {
      const [cluster, { url: REDIS }] = await Promise.all([startCluster(t, 1, RECOVERY), startRedis(t)]);
      const [node] = cluster.nodes;
      const env = { KIND, REDIS, ...READING, FLOTILLA_HANDOVER: "seamless" };
      const redis = redisClient(t, REDIS);
      async function runJob() {
        if (!isPython(KIND)) return void new Emitter(redis).to("hall").emit("said", "job");
        const job = spawnApp(cluster, undefined, { KIND, REDIS, JOB: "/", WRITE_ONLY: "1" });
        assert.equal(await within("the job", job.ended), 0, job.output);
      }
      const subscribers = async () =>
        isPython(KIND)
          ? (await redis.pubsub("NUMSUB", KIND === "flask" ? "flask-socketio" : "socketio"))[1]
          : (await redis.client("LIST")).match(/psub=[1-9]/g)?.length;

      const first = await startApp(cluster, node, env);
      const client = await listener(t, node.url);
      const { id } = client;
      await startApp(cluster, node, env);
      await untilWorkers([node], 2);
      await until("both subscriptions", async () => (await subscribers()) === 2);
      await first.stop("SIGTERM");
      await untilHeard(sayWith(client), [client]);
      await runJob();
      await until("the first emit", () => client.heard.length > 0);

      const witness = await listener(t, node.url);
      await Promise.all([next(client, "disconnect"), client.io.engine.close()]);
      await runJob();
      await until("the second emit", () => witness.heard.length > 0);
      await next(client.connect(), "connect");
      await untilHeard(sayWith(client), [client]);
      assert.deepEqual([client.id, client.recovered, client.heard], [id, true, ["job"]]);
    });
});

test("a burst of an emitter's calls keeps its order, and the worker publishes nothing", async (t) => {
  const [cluster, { url: REDIS }] = await Promise.all([startCluster(t, 1, RECOVERY), startRedis(t)]);
  const [node] = cluster.nodes;
  await startApp(cluster, node, { KIND: "classic", REDIS, ...READING });
  const client = await listener(t, node.url);
  const redis = redisClient(t, REDIS);
  const emitter = new Emitter(redis);
  const say = (room, ...args) => emitter.to(room).emit("said", ...args);
  await untilHeard(say, [client]);
  const observer = redisClient(t, REDIS);
  const answers = [];
  await observer.on("message", (_channel, answer) => answers.push(answer)).subscribe("socket.io-response#/#");

  // These are the requests of `allRooms()`, `fetchSockets()` and `serverSideEmitWithAck()`.
  const query = { uid: "old", requestId: "1", opts: { rooms: [], except: [] }, data: ["pid"] };
  for (const type of [1, 5, 6]) redis.publish("socket.io-request#/#", JSON.stringify({ ...query, type }));
  const rounds = Array.from({ length: 20 }, (_, round) => `member ${round}`);
  for (const text of rounds) {
    emitter.in(client.id).socketsJoin("staff");
    say("staff", text);
    emitter.in(client.id).socketsLeave("staff");
    say("staff", "secret");
  }
  say("hall", "goodbye");
  emitter.in(client.id).disconnectSockets();
  say("hall", "secret");
  await next(client, "disconnect");
  await observer.ping();
  assert.deepEqual([client.heard, answers], [[...rounds, "goodbye"], []]);
});

test("a namespace with glob characters gets its server-side events, until the server closes", async (t) => {
  printedWarnings(t);
  const [node, { url }] = await Promise.all([scriptedNode(t), startRedis(t)]);
  const [publisher, subscriber] = [redisClient(t, url), redisClient(t, url)];
  const flotilla = { url: node.workersUrl, drainTimeout: 0 };
  const io = new Server({ adapter: createAdapter(publisher, subscriber), flotilla });
  t.after(() => io.close());
  const name = "/a[1]*?\\b";
  const events = [];
  io.of(name).on("news", (text) => events.push(text));
  await Promise.all([node.link(), io.start()]);
  await until("the subscriptions", async () => (await publisher.pubsub("NUMPAT")) === 4);
  new Emitter(publisher).of(name).serverSideEmit("news", "ahoy");
  await until("the event", () => events.length > 0);
  assert.deepEqual(events, ["ahoy"]);
  await io.close();
  await until("the end of the subscriptions", async () => (await publisher.pubsub("NUMPAT")) === 0);
});

test("a test without Redis can close its server and its Redis clients", async (t) => {
  const warnings = printedWarnings(t);
  const [node, port] = await Promise.all([scriptedNode(t), (await portReserver(t))()]);
  const options = { host: "127.0.0.1", port, maxRetriesPerRequest: null, lazyConnect: true };
  const [publisher, subscriber] = [new Redis(options), new Redis(options)];
  t.after(() => subscriber.disconnect());
  const flotilla = { url: node.workersUrl, drainTimeout: 0 };
  const io = new Server({ adapter: createAdapter(publisher, subscriber), flotilla });
  assert.equal(subscriber.status, "wait", "a server that has not started must not connect");
  await Promise.all([node.link(), io.start()]);
  io.of("/shop");
  await until("the warning", () => warnings.length > 0);
  await io.close();
  await within("the end of the subscriber", subscriber.quit());
  assert.deepEqual([publisher.status, warnings.length], ["wait", 1]);
});

test("an application can close its server and its Redis clients after Redis has failed", async (t) => {
  printedWarnings(t);
  const [node, redis] = await Promise.all([scriptedNode(t), startRedis(t)]);
  const publisher = redisClient(t, redis.url);
  const subscriber = publisher.duplicate({ maxRetriesPerRequest: null });
  t.after(() => subscriber.disconnect());
  const flotilla = { url: node.workersUrl, drainTimeout: 0 };
  const io = new Server({ adapter: createAdapter(publisher, subscriber), flotilla });
  await Promise.all([node.link(), io.start()]);
  await until("the subscription", async () => (await publisher.pubsub("NUMPAT")) === 2);
  await redis.stop("SIGKILL");
  await until("the lost connection", () => subscriber.status !== "ready");
  await io.close();
  await within("the end of the subscriber", subscriber.quit());
});

test("an adapter with heartbeats publishes nothing, so old servers do not count the worker", async (t) => {
  printedWarnings(t);
  const published = [];
  const adapters = [];
  class HeartbeatAdapter extends ClusterAdapterWithHeartbeat {
    constructor(namespace) {
      super(namespace, {});
      adapters.push(this);
    }
    async doPublish(message) {
      published.push(message);
    }
    async doPublishResponse(_requester, response) {
      published.push(response);
    }
  }
  const node = await scriptedNode(t);
  const io = new Server({ adapter: HeartbeatAdapter, flotilla: { url: node.workersUrl, drainTimeout: 0 } });
  await Promise.all([node.link(), io.start()]);
  const data = { requestId: "1", opts: { rooms: [], except: [] } };
  for (const type of [MessageType.INITIAL_HEARTBEAT, MessageType.FETCH_SOCKETS])
    adapters.at(-1).onMessage({ uid: "old", nsp: "/", type, data });
  await io.close();
  assert.deepEqual(published, []);
});
