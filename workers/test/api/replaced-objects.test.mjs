// Each public member and option of an object that a worker replaces works, or the docs name it as a difference.
// official-surface.test.mjs does the same for the server's options, the engine and its connection.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { test } from "node:test";
import { runInThisContext } from "node:vm";
import { Server } from "@flotilla/socket.io";
import { Emitter } from "@flotilla/socket.io/emitter";
import { RedisAdapter, createAdapter, createShardedAdapter } from "@socket.io/redis-adapter";
import { Emitter as RedisEmitter } from "@socket.io/redis-emitter";
import { createAdapter as createStreamsAdapter } from "@socket.io/redis-streams-adapter";
import Redis from "ioredis";
import { Server as OfficialServer } from "socket.io";
import { Adapter, SessionAwareAdapter } from "socket.io-adapter";
import { ask, connect, next } from "../lib/clients.mjs";
import { path, startCluster, untilWorkers, within } from "../lib/cluster.mjs";
import { declared } from "../lib/declared.mjs";
import { printedWarnings } from "../lib/printed-warnings.mjs";
import { startRedis } from "../lib/redis.mjs";
import { scriptedServer } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";
import { pair, serve } from "../lib/servers.mjs";

/** Requires that the page has a line with `topic`, and that this line names each of `names`. */
function assertListed(page, topic, names) {
  const line = readFileSync(path(`../docs/${page}.md`), "utf8")
    .split("\n")
    .find((text) => text.includes(topic));
  assert.ok(line, topic);
  assert.deepEqual(
    names.filter((name) => !line.includes(`\`${name}\``)),
    [],
  );
}

function membersOf(object) {
  if (!object) return [];
  const own = Object.getOwnPropertyNames(object).filter((name) => !name.startsWith("_"));
  return [...own, ...membersOf(Object.getPrototypeOf(object))];
}

const missing = (names, replacement) => names.filter((name) => !(name in replacement));

function setVariable(t, name, value) {
  process.env[name] = value;
  t.after(() => delete process.env[name]);
}

test("a replaced adapter lacks only the listed members, and a read warns once", async (t) => {
  const warnings = printedWarnings(t);
  const client = Object.assign(new EventEmitter(), { psubscribe() {}, subscribe() {} });
  const { io } = await scriptedServer(t, {}, { adapter: createAdapter(client, client) });
  const { adapter } = io.of("/");
  const lacking = missing(declared("@socket.io/redis-adapter/dist/index", "RedisAdapter"), adapter);
  assertListed("../workers/README", "A replaced Node.js adapter", lacking);
  assert.deepEqual(warnings, []);
  for (const name of lacking) assert.equal(adapter[name], undefined);
  assert.equal(warnings.length, 1);
  assert.match(warnings[0], /adapter\.pubClient .*FLOTILLA_ADAPTER=keep/);
  const others = [
    ...declared("@socket.io/redis-adapter/dist/sharded-adapter", "ShardedRedisAdapter"),
    ...declared("@socket.io/redis-streams-adapter/dist/adapter", "RedisStreamsAdapter"),
  ];
  assertListed("../workers/README", "A replaced Node.js adapter", missing(others, adapter));
});

test("a kept adapter has all its members", async (t) => {
  const { url } = await startRedis(t);
  setVariable(t, "FLOTILLA_ADAPTER", "keep");
  for (const create of [createAdapter, createShardedAdapter, (client) => createStreamsAdapter(client)]) {
    const clients = [new Redis(url), new Redis(url)];
    let kept;
    function keep(namespace) {
      return (kept = create(...clients)(namespace));
    }
    const { io } = await scriptedServer(t, {}, { adapter: keep, flotilla: { handover: "reconnect" } });
    const { adapter } = io.of("/");
    await io.close();
    // The test's end closes the server again, when the clients of Redis are gone.
    kept.close = () => {};
    await Promise.all(clients.map((client) => client.quit()));
    assert.deepEqual(missing(membersOf(kept), adapter), []);
    assert.deepEqual([adapter.pubClient === kept.pubClient, adapter.uid], [true, kept.uid]);
  }
});

test("the emitter has all members, and each ignored option of the Redis emitter warns once", (t) => {
  const warnings = printedWarnings(t);
  setVariable(t, "FLOTILLA_PUSH_URL", "http://127.0.0.1:1");
  const client = { publish() {} };
  const types = "@socket.io/redis-emitter/dist/index";
  const emitter = new Emitter(client, { key: "shop" }).of("/shop");
  assert.deepEqual(missing([...declared(types, "Emitter"), ...membersOf(RedisEmitter.prototype)], emitter), []);
  assert.deepEqual(missing(declared(types, "BroadcastOperator"), emitter.to("deck")), []);
  assert.deepEqual([emitter.redisClient, warnings], [client, []]);
  const options = declared(types, "EmitterOptions").filter((name) => name !== "key");
  for (const name of [...options, ...options]) new Emitter(client, { [name]: "other" });
  assert.deepEqual(
    warnings.map((line) => /option (\w+)/.exec(line)[1]),
    options,
  );
  assertListed("guides/background-jobs", "Unlike with the Redis emitter", options);
});

test("the request and the transport lack only the listed members", async (t) => {
  const http = createServer().listen(0, "127.0.0.1");
  const official = new OfficialServer(http);
  t.after(() => official.close());
  await once(http, "listening");
  const cluster = await startCluster(t, 1);
  const io = await serve(t, cluster);
  for (const transports of [["polling"], ["websocket"]]) {
    const [, reference] = await pair(t, official, `http://127.0.0.1:${http.address().port}`, { transports });
    const [client, { request, conn }] = await pair(t, io, cluster.nodes[0].url, { transports });
    assertListed("../workers/README", "`socket.request` lacks", missing(membersOf(reference.request), request));
    assertListed(
      "../workers/README",
      "transport` lacks",
      missing(declared("engine.io/build/transport", "Transport"), conn.transport),
    );
    for (const name of ["name", "protocol", "readyState"])
      assert.equal(conn.transport[name], reference.conn.transport[name]);
    await Promise.all([next(client, "disconnect"), new Promise((resolve) => conn.transport.close(resolve))]);
    for (const name of ["sid", "protocol", "readyState"]) {
      conn.transport[name] = "assigned";
      assert.equal(conn.transport[name], "assigned");
    }
  }
});

test("Python's managers", async (t) => {
  const { url: REDIS } = await startRedis(t);
  const cluster = await startCluster(t, 1);
  for (const [MODE, SETUP, FLOTILLA_ADAPTER] of [
    ["asgi", "late", ""],
    ["asgi", "late", "keep"],
    ["asgi", "subclass", ""],
    ["threading", "constructor", ""],
    ["threading", "late", "keep"],
  ])
    await t.test(`work with ${MODE}, ${SETUP}, ${FLOTILLA_ADAPTER || "replaced"}`, async (t) => {
      await untilWorkers(cluster.nodes, 0);
      const worker = cluster.spawn(path("test/python/managers.py"), cluster.nodes, {
        MODE,
        SETUP,
        FLOTILLA_ADAPTER,
        REDIS,
      });
      t.after(() => worker.stop("SIGKILL"));
      await worker.until("a link", async () => (await cluster.nodes[0].metric("flotilla_workers")) === 1);
      const client = await connect(t, cluster.nodes[0].url);
      const evaluate = (code) => ask(client, "evaluate", code).catch(() => assert.fail(`${code}\n${worker.output}`));
      const lacking = await evaluate("missing_members()");
      if (FLOTILLA_ADAPTER) assert.deepEqual(lacking, []);
      else assertListed("../workers/README", "A replaced Python manager", lacking);

      for (const manager of ["manager", "sio.manager"]) {
        const members = () => evaluate(`[each for each, _ in ${manager}.get_participants("/", "deck")]`);
        await evaluate(`${manager}.enter_room(sid, "/", "deck")`);
        assert.deepEqual(await members(), [client.id]);
        const facts = `["deck" in ${manager}.rooms["/"], ${manager}.is_connected(sid, "/"), ${manager}.channel, ${manager}.server is sio]`;
        assert.deepEqual(await evaluate(facts), [true, true, "shop", true]);
        await Promise.all([next(client, "news"), evaluate(`${manager}.emit("news", 1, room="deck")`)]);
        await evaluate(`${manager}.leave_room(sid, "/", "deck")`);
        assert.deepEqual(await members(), []);
      }
      if (SETUP === "subclass") assert.equal(await evaluate("sio.manager.ping()"), true);
      const subscribers = async () =>
        (await evaluate(`__import__("redis").from_url(REDIS).pubsub_numsub("shop")`))[0][1];
      await worker.until("a subscription", subscribers);
      assert.equal(await subscribers(), 1);
      await Promise.all([next(client, "disconnect"), client.emit("evaluate", 'manager.disconnect(sid, "/")')]);
    });
});

test("an own adapter that can choose recipients is refused, and one that connects servers is accepted", async (t) => {
  const io = new Server({ flotilla: { url: (await scriptedNode(t)).workersUrl } });
  class Filter extends Adapter {
    broadcast() {}
  }
  for (const own of [Filter, class extends Filter {}])
    assert.throws(() => io.adapter(own), /adapter Filter has its own broadcast/);
  class Bus extends Filter {
    serverSideEmit() {}
  }
  for (const accepted of [Adapter, SessionAwareAdapter, RedisAdapter, class extends RedisAdapter {}, Bus])
    io.adapter(accepted);
  class Tenant extends RedisAdapter {
    delSockets() {}
    serverSideEmit() {}
  }
  assert.throws(() => io.adapter(Tenant), /adapter Tenant has its own delSockets/);
});

test("a factory whose adapter can choose recipients is refused", async (t) => {
  printedWarnings(t);
  const client = Object.assign(new EventEmitter(), { psubscribe() {}, subscribe() {} });
  class Tenant extends RedisAdapter {
    broadcast() {}
  }
  const factories = {
    "Tenant has its own broadcast": function (namespace) {
      return new Tenant(namespace, client, client);
    },
    "Adapter has its own addAll": function (namespace) {
      return Object.assign(new Adapter(namespace), { addAll() {} });
    },
  };
  for (const [message, adapter] of Object.entries(factories)) {
    const io = new Server({ adapter, flotilla: { url: (await scriptedNode(t)).workersUrl } });
    t.after(() => io.close());
    await assert.rejects(within("the refusal", io.start()), new RegExp(message));
    const running = await scriptedServer(t);
    assert.throws(() => running.io.adapter(adapter), new RegExp(message));
  }
});

test("a factory may wrap an official adapter, or come from a package that hides its class", async (t) => {
  printedWarnings(t);
  const redis = new Redis((await startRedis(t)).url);
  const copies = t.mock.method(redis, "duplicate").mock;
  const official = [createAdapter(redis, redis.duplicate()), createShardedAdapter(redis, redis.duplicate())];
  const wrapped = [...official, createStreamsAdapter(redis)].map(
    (create) =>
      function (namespace) {
        return create(namespace);
      },
  );
  const code = `(Adapter) => {
    class Hidden extends Adapter { broadcast() {} }
    return function (namespace) { return new Hidden(namespace); };
  }`;
  const hidden = runInThisContext(code, { filename: "/node_modules/bus/index.js" })(Adapter);
  try {
    for (const adapter of [...wrapped, hidden]) await (await scriptedServer(t, {}, { adapter })).io.close();
  } finally {
    for (const client of [redis, ...copies.calls.map(({ result }) => result)]) client.disconnect();
  }
});

test("a factory may return the server's own adapter, unless it replaces a method", async (t) => {
  printedWarnings(t);
  const { io } = await scriptedServer(t);
  const Own = io.adapter();
  const factory = (members) =>
    function (namespace) {
      return Object.assign(new Own(namespace), members);
    };
  io.adapter(factory({ label: "shop" }));
  assert.throws(() => io.adapter(factory({ broadcast() {} })), /has its own broadcast/);
});
