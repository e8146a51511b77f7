// FLOTILLA_ADAPTER=keep with a real Redis: each call across both sides, the refusals, and docs/guides/migrating-from-redis.md.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Emitter } from "@flotilla/socket.io/emitter";
import { Emitter as RedisEmitter } from "@socket.io/redis-emitter";
import Redis from "ioredis";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { startCluster, until, within } from "../lib/cluster.mjs";
import { isPython, spawnApp, startApp, startRedis } from "../lib/redis.mjs";

const sorted = (values) => [...values].sort();

/** A node chooses the worker with the fewest clients, but only when the cluster has listed that worker. */
const clientApartFrom = (t, url, others) =>
  until("a client of another process", async () => {
    const client = await connect(t, url);
    client.pid = await ask(client, "pid");
    return others.some(({ pid }) => pid === client.pid) ? void client.close() : client;
  });

async function listener(t, url, others) {
  const client = Object.assign(await clientApartFrom(t, url, others), { heard: [], probes: new Set() });
  client.on("poll", (answer) => answer(client.id));
  return client.on("said", (...args) =>
    args[0] === "probe" ? client.probes.add(args[1]) : client.heard.push(`${args}`),
  );
}

/** No adapter tells when it has subscribed. */
const untilHeard = (sender, room, clients, probe = `${sender.id} ${room}`) =>
  until(`an emit to ${room}`, async () => {
    await ask(sender, "say", room, "probe", probe);
    return clients.every(({ probes }) => probes.has(probe));
  });

async function checkCalls(sender, clients) {
  for (const target of clients) {
    const room = 10 * clients.indexOf(sender) + clients.indexOf(target) + 1;
    const isInside = async () => (await ask(target, "rooms")).includes(String(room));
    assert.deepEqual([await ask(sender, "poll", target.id)].flat(), [target.id]);
    for (const exit of [["leave", target.id], ["empty"]]) {
      await ask(sender, "join", target.id, room);
      await until("the join", isInside);
      for (const other of clients) await untilHeard(other, room, [target]);
      await ask(sender, ...exit, room);
      await until("the leave", async () => !(await isInside()));
    }
  }
  await ask(sender, "say", "hall", sender.id, Buffer.from("bytes"));
  await ask(sender, "others", sender.id, `not ${sender.id}`);
}

/** Clients that talk all the time. A connection is owed each confirmed message that was sent after its first ack. */
function startTraffic(t, count, urlOf) {
  const confirmed = [];
  const doubled = [];
  let sent = 0;
  const users = Array.from({ length: count }, (_, index) => {
    const client = open(t, urlOf(index), { reconnection: true, reconnectionDelay: 20, reconnectionDelayMax: 100 });
    const user = { client, seen: new Set(), owedFrom: Infinity };
    client.io.on("reconnect_attempt", () => (client.io.uri = urlOf(index)));
    client.on("connect", () => client.emit("rooms", () => (user.owedFrom = sent)));
    client.on("disconnect", () => (user.owedFrom = Infinity));
    client.on("said", (id) => (user.seen.has(id) ? doubled.push(id) : user.seen.add(id)));
    return user;
  });
  /** @type {[number, Set<number>][]} A sender's own copy shows that the cluster has committed the emit. */
  const acked = [];
  const timer = setInterval(() => {
    const id = sent++;
    const user = users[id % (count + 1)];
    if (!user) traffic.job(id).then(() => confirmed.push(id));
    else if (user.owedFrom <= id) user.client.emit("say", "hall", id, () => acked.push([id, user.seen]));
  }, 20);
  const traffic = {
    job: () => new Promise(() => {}),
    stop: () => clearInterval(timer),
    /** Moves the clients whose address has changed, waits until each has spoken, and checks all deliveries. */
    async check(step) {
      users.forEach(({ client }, index) => client.io.uri === urlOf(index) || client.io.engine.close());
      const from = sent;
      const hasSpoken = (user) =>
        acked.some(
          ([id, seen]) =>
            seen === user.seen && id >= Math.max(from, ...users.map(({ owedFrom }) => owedFrom)) && seen.has(id),
        );
      await until(`all clients to speak: ${step}`, () => users.every(hasSpoken));
      const owed = [...confirmed, ...acked.filter(([id, seen]) => seen.has(id)).map(([id]) => id)];
      const missing = () => users.map(({ seen, owedFrom }) => owed.filter((id) => id >= owedFrom && !seen.has(id)));
      await until(`all messages: ${step}`, () => missing().flat().length === 0, missing);
      assert.deepEqual(doubled, [], step);
    },
  };
  return traffic;
}

describe("beside Redis", { concurrency: 2 }, () => {
  test("a combination that would lose messages is refused at the start", async (t) => {
    const cluster = await startCluster(t, 1);
    const REDIS = (await startRedis(t)).url;
    const refusals = [
      [["classic", "flask"], { REDIS: undefined }, /is keep, but .* no (adapter|message queue)/],
      [["classic", "asyncio"], { FLOTILLA_HANDOVER: "seamless" }, /needs the handover "reconnect"/],
      [["classic"], { FLOTILLA_ADAPTER: "redis" }, /Set it to keep, or remove it/],
    ];
    for (const [kinds, env, reason] of refusals) {
      for (const app of kinds.map((KIND) => spawnApp(cluster, cluster.nodes[0], { KIND, REDIS, ...env }))) {
        assert.notEqual(await within("the refusal", app.ended, () => app.output), 0);
        assert.match(app.output, reason);
      }
    }
  });

  test("the client of a killed worker is disconnected, and does not recover its socket", async (t) => {
    const cluster = await startCluster(t, 1, { "namespaces./.recovery.max_age": "1m" });
    const [node] = cluster.nodes;
    const env = { KIND: "classic", REDIS: (await startRedis(t)).url };
    const worker = await startApp(cluster, node, env);
    const client = await listener(t, node.url, []);
    const { id } = client;
    await untilHeard(client, "hall", [client]);
    await Promise.all([next(client, "disconnect"), worker.stop("SIGKILL")]);
    await startApp(cluster, node, env);
    await next(client.connect(), "connect");
    assert.ok(!client.recovered);
    assert.notEqual(client.id, id);
  });

  for (const KIND of ["classic", "sharded", "streams", "asyncio", "flask"]) {
    test(`${KIND}: an old server, two workers and a job are one system`, async (t) => {
      const [cluster, redis] = await Promise.all([startCluster(t, 1), startRedis(t)]);
      const [[node], env] = [cluster.nodes, { KIND, REDIS: redis.url }];
      const apps = await Promise.all([undefined, node, node].map((at) => startApp(cluster, at, env)));
      const clients = [];
      const namespace = KIND === "sharded" ? "/team-1" : "/";
      for (const { url } of [apps[0], node, node]) clients.push(await listener(t, url + namespace, clients));
      const [[old, moved, neighbour], ids] = [clients, sorted(clients.map(({ id }) => id))];
      for (const sender of clients) await untilHeard(sender, "hall", clients);
      if (!isPython(KIND)) await until("all subscriptions", async () => (await ask(old, "serverCount")) === 3);

      await ask(moved, "filter");
      for (const sender of [old, moved]) await checkCalls(sender, clients);
      for (const sender of isPython(KIND) ? [] : [old, moved]) {
        assert.deepEqual(sorted(await ask(sender, "sockets")), ids);
        assert.deepEqual(sorted(await ask(sender, "poll", "hall")), ids);
        assert.equal(new Set(await ask(sender, "servers")).size, 2);
      }
      if (!isPython(KIND)) {
        assert.deepEqual(await ask(moved, "pollHere"), [moved.id]);
        assert.deepEqual(sorted(await ask(moved, "allRooms")), sorted([...ids, "hall"]));
      }
      spawnApp(cluster, node, { ...env, JOB: namespace });
      await until("the job's emit", () => clients.every(({ heard }) => heard.includes("job")));
      for (const sender of [moved, old]) await untilHeard(sender, "hall", clients, `last of ${sender.id}`);
      const all = ["job", ...[old, moved].flatMap(({ id }) => [`${id},bytes`, `not ${id}`])];
      for (const { id, heard } of clients)
        assert.deepEqual(sorted(heard), sorted(all.filter((text) => text !== `not ${id}`)));
      await apps[1].until("the notice", () => /old server or emitter still sends/.test(apps[1].output));

      for (const [sender, target] of [
        [old, neighbour],
        [moved, old],
      ]) {
        const [reason] = await Promise.all([next(target, "disconnect"), ask(sender, "ban", target.id)]);
        assert.equal(reason, "io server disconnect");
      }
    });
  }

  test("Node.js: calls through Redis reach only the members that they would reach on old servers", async (t) => {
    const [cluster, redis] = await Promise.all([startCluster(t, 1), startRedis(t)]);
    const [[node], env] = [cluster.nodes, { KIND: "classic", REDIS: redis.url }];
    const apps = await Promise.all([undefined, node, node].map((at) => startApp(cluster, at, env)));
    const clients = [];
    for (const { url } of [apps[0], node, node]) clients.push(await listener(t, url, clients));
    const [old, host, guest] = clients;
    let probes = 0;
    async function takeHeard(sender) {
      await untilHeard(sender, "hall", clients, `probe ${probes++}`);
      return [host, guest].map(({ heard }) => heard.splice(0));
    }
    await takeHeard(old);
    for (const worker of apps.slice(1))
      await worker.until("the notice", () =>
        /still needed: the event "said" for the rooms \["hall"\]/.test(worker.output),
      );

    await ask(host, "join", host.id, "user:host");
    await ask(host, "sockets");
    await ask(guest, "join", guest.id, host.id);
    await ask(guest, "join", guest.id, 7);
    await ask(guest, "sockets");
    await ask(host, "leave", guest.id, 7);
    for (const room of ["user:host", host.id]) await ask(old, "say", room, room);
    assert.deepEqual(await takeHeard(old), [["user:host", host.id], [host.id]]);
    assert.deepEqual(await ask(old, "poll", "user:host"), [host.id]);
    await ask(old, "say", 7, "for members");
    assert.deepEqual(await takeHeard(old), [[], []]);

    const rooms = Array.from({ length: 10 }, (_, index) => `chat:${index}`);
    for (const change of ["socketsJoin", "socketsLeave"])
      for (const room of rooms) {
        await ask(host, "changeAndEmit", change, guest.id, room);
        // The next change must not overtake this emit.
        if (change === "socketsJoin") await until("the emit", () => guest.heard.includes(`${change} ${room}`));
      }
    await ask(host, "changeAndEmit", "socketsJoin", guest.id, "last");
    await until("the last emit", () => guest.heard.includes("socketsJoin last"));
    assert.deepEqual(await takeHeard(old), [[], [...rooms, "last"].map((room) => `socketsJoin ${room}`)]);
  });

  test("serverSideEmit reaches each worker once while only some keep the adapter", async (t) => {
    const [cluster, redis] = await Promise.all([startCluster(t, 1), startRedis(t)]);
    const [[node], workers, clients] = [cluster.nodes, [], []];
    for (const FLOTILLA_ADAPTER of ["keep", "keep", ""]) {
      workers.push(await startApp(cluster, node, { KIND: "classic", REDIS: redis.url, FLOTILLA_ADAPTER }));
      clients.push(await clientApartFrom(t, node.url, clients));
    }
    await until("all subscriptions", async () => (await ask(clients[0], "serverCount")) === 2);
    for (const [index, client] of clients.entries())
      assert.deepEqual(sorted(await ask(client, "servers")), sorted(workers.toSpliced(index, 1).map(({ pid }) => pid)));
    const rooms = String(sorted([...clients.map(({ id }) => id), "hall"]));
    await until("all rooms", async () => String(sorted(await ask(clients[2], "allRooms"))) === rooms);
  });

  test("in the manual's move, with kills, no connected client loses a message or gets one twice", async (t) => {
    const [cluster, redis] = await Promise.all([startCluster(t, 3, { "push.address": "127.0.0.1:0" }), startRedis(t)]);
    const [nodes, env] = [[...cluster.nodes], { KIND: "classic", REDIS: redis.url }];
    const publisher = new Redis(redis.url).on("error", () => {});
    t.after(() => publisher.disconnect());
    const hasMembers = (count) =>
      until("all subscriptions", async () => (await publisher.pubsub("NUMSUB", "socket.io-request#/#"))[1] === count);
    const [old, ...workers] = await Promise.all([undefined, ...nodes].map((node) => startApp(cluster, node, env)));
    await hasMembers(4);
    let moved = 0;
    const traffic = startTraffic(t, 10, (user) => (user < moved ? (nodes[user % 3] ?? nodes[0]) : old).url);
    // This node has no push.keys, as one for development.
    const emitter = new Emitter({ url: `http://${nodes[0].addresses.push}` });
    try {
      traffic.job = async (id) => new RedisEmitter(publisher).to("hall").emit("said", id);
      for (moved of [0, 1, 5]) await traffic.check(`${moved} of 10 have moved`);
      for (const [at, signal] of ["SIGTERM", "SIGKILL"].entries()) {
        const [replaced] = workers.splice(at, 1, await startApp(cluster, nodes[at], env));
        await hasMembers(5);
        await replaced.stop(signal);
        await traffic.check(`${signal} of a worker`);
      }
      await nodes.pop().stop("SIGKILL");
      await traffic.check("SIGKILL of a node");
      await workers.pop().stop("SIGKILL");
      for (moved of [10, 0, 10]) await traffic.check(`${moved} of 10 have moved`);
      await old.stop("SIGKILL");
      await traffic.check("no old server");
      traffic.job = (id) => emitter.to("hall").emit("said", id);
      await traffic.check("the new emitter");
      for (const [at, worker] of workers.entries()) {
        await startApp(cluster, nodes[at], { FLOTILLA_ADAPTER: "" });
        await worker.stop("SIGTERM");
        await traffic.check("a worker without the adapter");
      }
      await redis.stop("SIGKILL");
      await traffic.check("no Redis");
    } finally {
      traffic.stop();
      await emitter.flush();
    }
  });
});
