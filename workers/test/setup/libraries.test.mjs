// What applications bring along: tracing, DEBUG, bundlers, @socket.io/sticky, an old emitter, and a hidden TypeError.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { build } from "esbuild";
import { ask, connect, next } from "../lib/clients.mjs";
import { Cluster, path, startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";
import { scriptedNode } from "../lib/scripted.mjs";
import { pair, serve } from "../lib/servers.mjs";

const [REGISTER, TRACING] = [path("node/register.js"), path("test/apps/traced/tracing.js")];

async function outputOf(running) {
  await within("the end of a process", running.ended, () => running.output);
  return running.output;
}

for (const [flag, file] of [
  ["--require", "app.js"],
  ["--import", "app.mjs"],
]) {
  for (const [order, preloads] of Object.entries({
    "before register": [TRACING, REGISTER],
    "after register": [REGISTER, TRACING],
    "before register and the package": [TRACING, REGISTER, path("node/index.js")],
  })) {
    test(`${file}: tracing ${order} has all spans, and DEBUG shows the events`, async (t) => {
      const cluster = await startCluster(t, 1);
      const command = ["node", ...preloads.flatMap((preload) => [flag, preload]), path(`test/apps/traced/${file}`)];
      const app = launch(t, command, { DEBUG: "socket.io*" }, cluster);
      await app.says(/becomes a worker/);
      const client = await connect(t, cluster.nodes[0].url);
      await ask(client, "order");
      await ask(client, "order");
      await app.stop("SIGKILL");
      const spans = (event) => app.output.split(`span ${event}\n`).length - 1;
      assert.deepEqual(["connection", "order", "ordered", "welcome"].map(spans), [1, 4, 2, 1], app.output);
      assert.match(
        app.output,
        /got event \["order"\][^]*sending event \["welcome"\][^]*broadcasting event \["ordered"\]/,
      );
    });
  }
}

test("register inside a bundle says what to do, and works if socket.io is external", async (t) => {
  const outfile = join((await startCluster(t, 1)).directory, "bundle.cjs");
  const contents = 'require("./node/register"); console.log(typeof require("socket.io")().session)';
  const run = async (external, env) => {
    await build({
      stdin: { contents, resolveDir: path("") },
      bundle: true,
      platform: "node",
      logLevel: "error",
      outfile,
      external,
    });
    return outputOf(launch(t, ["node", outfile], env));
  };
  const installed = { NODE_PATH: path("node_modules") };
  for (const env of [{}, installed]) assert.match(await run([], env), /^Error: .* inside a bundle. Mark socket.io/m);
  assert.match(await run(["socket.io"], installed), /^function$/m);
});

test("a child of @socket.io/sticky takes the clients of the nodes and of the primary's port", async (t) => {
  const cluster = await startCluster(t, 1);
  const app = launch(t, ["node", "--require", REGISTER, "sticky.js"], {}, cluster);
  for (const url of [cluster.nodes[0].url, await app.url()])
    for (const transports of [["websocket"], ["polling"]])
      assert.equal(await ask(await connect(t, url, { transports }), "echo", 7), 7);
});

for (const [adapter, env] of Object.entries({ "without an adapter": {}, "with an adapter": { HEARTBEATS: "1" } })) {
  test(`a child of @socket.io/sticky hands over and exits at worker.disconnect(), ${adapter}`, async (t) => {
    const cluster = await startCluster(t, 1);
    const app = launch(t, ["node", "--require", REGISTER, "sticky.js"], env, cluster);
    const clients = [await connect(t, cluster.nodes[0].url), await connect(t, await app.url())];
    await Promise.all([...clients.map((client) => next(client, "disconnect")), app.child.kill("SIGUSR2")]);
    await app.says(/the child has ended with 0/);
    await untilWorkers(cluster.nodes, 0);
  });
}

test("another child process goes on when its parent disconnects", async (t) => {
  const cluster = await startCluster(t, 1);
  const child = `
    const io = require("socket.io")(0);
    io.on("connection", (socket) => socket.on("connected", (ack) => ack(process.connected)));
    io.start().then(() => process.send("ready"));
    process.on("disconnect", () => console.log("alone"));`;
  const parent = `
    const args = ["--require", ${JSON.stringify(REGISTER)}, "--eval", ${JSON.stringify(child)}];
    const child = require("node:child_process").spawn(process.execPath, args, { stdio: [0, 1, 2, "ipc"] });
    child.on("message", () => child.disconnect());`;
  await launch(t, ["node", "--eval", parent], {}, cluster).says(/^alone$/m);
  assert.equal(await ask(await connect(t, cluster.nodes[0].url), "connected"), false);
});

const REDIS_JOB = `
  import { Emitter } from "@socket.io/redis-emitter";
  const redis = { publish: () => console.log("published") };
  class Shop extends Emitter {
    pay = (order) => this.of("shop").emit("paid", order);
  }
  for (let order = 0; order < 20; order++) new Shop(redis).pay(order);
  await new Emitter(redis).flush();
  process.exit();`;

const runRedisJob = (t, env) =>
  outputOf(launch(t, ["node", "--require", REGISTER, "--input-type=module", "--eval", REDIS_JOB], env));

test("under register, the calls of all Redis emitters reach the cluster in order", async (t) => {
  const cluster = await startCluster(t, 1, { "push.address": "127.0.0.1:0" });
  const [node] = cluster.nodes;
  const [client] = await pair(t, (await serve(t, cluster)).of("/shop"), `${node.url}/shop`);
  const orders = [];
  client.on("paid", (order) => orders.push(order));
  assert.equal(await runRedisJob(t, { FLOTILLA_PUSH_URL: `http://${node.addresses.push}` }), "");
  await until("all emits", () => orders.length === 20);
  assert.deepEqual(orders, [...Array(20).keys()]);
});

test("the Redis emitter stays on Redis without a cluster and during a migration, and else needs the HTTP API", async (t) => {
  const { workersUrl: FLOTILLA_URL } = await scriptedNode(t);
  for (const env of [{}, { FLOTILLA_URL, FLOTILLA_ADAPTER: "keep" }])
    assert.equal(await runRedisJob(t, env), "published\n".repeat(20));
  assert.match(await runRedisJob(t, { FLOTILLA_URL }), /^Error: .*redis-emitter.*Set FLOTILLA_PUSH_URL/m);
});

test("an emitter with another key than the process's Redis adapter reaches no client of the cluster", async (t) => {
  const cluster = await startCluster(t, 1, { "push.address": "127.0.0.1:0" });
  const [node] = cluster.nodes;
  const [client] = await pair(t, await serve(t, cluster), node.url);
  const heard = [];
  client.onAny((event) => heard.push(event));
  const code = `
    const { Emitter } = require("@socket.io/redis-emitter");
    const redis = { on() {}, subscribe() {}, psubscribe: () => console.log("subscribed"), publish: (channel) => console.log(channel) };
    const early = new Emitter(redis, { key: "staff" });
    const io = require("socket.io")({ adapter: require("@socket.io/redis-adapter").createAdapter(redis, redis, { key: "shop" }) });
    early.emit("secret");
    early.of("/a").volatile.emit("secret");
    new Emitter(redis).to("all").emit("secret");
    try {
      if (process.env.FLOTILLA_URL) new (require("@flotilla/socket.io/emitter").Emitter)(redis, { key: "staff" }).emit("secret");
    } catch (error) {
      console.error(error.message);
    }
    new Emitter(redis, { key: "shop" }).emit("sale");`;
  const run = (env) => outputOf(launch(t, ["node", "--require", REGISTER, "--eval", code], env));
  const redisCalls = (output) => output.match(/^(subscribed|\S+#)$/gm);
  const others = ["staff#/#", "staff#/a#", "socket.io#/#all#"];
  assert.deepEqual(redisCalls(await run({})), ["subscribed", ...others, "shop#/#"], "the official server");

  const output = await run({ FLOTILLA_URL: node.workersUrl, FLOTILLA_PUSH_URL: `http://${node.addresses.push}` });
  assert.deepEqual(redisCalls(output), others, output);
  assert.match(output, /so the emitter publishes to Redis/);
  assert.match(output, /import it from @socket.io\/redis-emitter/);
  await until("the emit with the adapter's key", () => heard.length > 0);
  assert.deepEqual(heard, ["sale"]);
});

test("a job's Redis emitter makes the same calls as without Flotilla once the nodes refuse its key", async (t) => {
  const channels = [];
  const node = createServer((request, response) => {
    channels.push(request.headers["flotilla-channel"]);
    const error = { code: "OtherChannel", message: "as planned", happened: "no" };
    request.resume().on("end", () => response.writeHead(409).end(JSON.stringify({ error })));
  }).listen(0, "127.0.0.1");
  t.after(() => node.close().closeAllConnections());
  await once(node, "listening");
  const code = `
    const { Emitter } = require("@socket.io/redis-emitter");
    const publish = (channel, message) => console.log("published", channel, Buffer.from(message).toString("hex"));
    const emitter = new Emitter({ publish }, { key: "stäff" });
    const [room, order] = [emitter.to(7).except("ann"), { items: [Buffer.from("a")] }];
    const first = room.emit("order", order);
    order.items.pop();
    emitter.of("/a").volatile.emit("typing");
    room.socketsJoin(8);
    room.socketsLeave(["b"]);
    room.disconnectSockets(true);
    Promise.resolve(first).then(() => [emitter, room].forEach((target) => target.emit("later")));`;
  const run = async (env) => {
    const job = launch(t, ["node", "--require", REGISTER, "--eval", code], env);
    return [(await outputOf(job)).match(/^published .*/gm), await job.ended];
  };
  const [official] = await run({});
  assert.equal(official.length, 7);
  assert.deepEqual(await run({ FLOTILLA_PUSH_URL: `http://127.0.0.1:${node.address().port}` }), [official, 0]);
  assert.deepEqual(channels, ["st%C3%A4ff"]);
});

test("under register, a Redis emitter with a second key throws, because it would reach the same clients", async (t) => {
  const code = `const { Emitter } = require("@socket.io/redis-emitter");
    for (const key of ["shop", "shop", "blog"]) new Emitter({}, { key }).of("/a");`;
  const job = launch(t, ["node", "--require", REGISTER, "--eval", code], { FLOTILLA_PUSH_URL: "http://127.0.0.1:1" });
  assert.match(await outputOf(job), /Two Redis emitters have the keys "shop" and "blog"/);
});

for (const [file, source, creation] of [
  ["@socket.io/mongo-emitter/dist/index.js", "exports.Emitter = class {}", "new loaded.Emitter()"],
  ["socket.io-emitter/index.js", "module.exports = function () {}", "loaded()"],
]) {
  test(`under register, ${file} loads, but creates no emitter whose emits would be lost`, async (t) => {
    const cluster = new Cluster();
    t.after(() => cluster.stop());
    const main = join(cluster.directory, "node_modules", file);
    mkdirSync(dirname(main), { recursive: true });
    writeFileSync(main, source);
    const code = `const loaded = require(${JSON.stringify(main)}); console.log("loaded"); ${creation}`;
    const run = (env) => outputOf(launch(t, ["node", "--require", REGISTER, "--eval", code], env));
    const { workersUrl: FLOTILLA_URL } = await scriptedNode(t);
    for (const env of [{}, { FLOTILLA_URL, FLOTILLA_ADAPTER: "keep" }]) assert.equal(await run(env), "loaded\n");
    const output = await run({ FLOTILLA_URL });
    assert.match(output, /^loaded$/m);
    assert.match(output, /^Error: The emits of .*-emitter reach no client/m);
  });
}

test("with the changed import, a worker that loads the Redis emitter gets a warning", async (t) => {
  const { workersUrl: FLOTILLA_URL } = await scriptedNode(t);
  const program = 'require("@socket.io/redis-emitter"); require("@flotilla/socket.io")().start()';
  await launch(t, ["node", "--eval", program], { FLOTILLA_URL }).says(/redis-emitter, whose emits reach no client/);
});

test("a connect handler runs again after a TypeError, as in python-socketio", async (t) => {
  const cluster = await startCluster(t, 1);
  const program = `
import time, flotilla_socketio
sio, values = flotilla_socketio.Server(async_mode="threading"), [1, None]
sio.on("connect", lambda sid, environ, auth=None: 1 + values.pop())
sio.start()
time.sleep(600)`;
  const app = launch(t, ["python", "-c", program], {}, cluster);
  await app.says(/becomes a worker/);
  await connect(t, cluster.nodes[0].url);
  await app.says(/ran twice, after TypeError/);
});
