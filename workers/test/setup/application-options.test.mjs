// What a real node does with the Redis key and the ping timeout that a worker names in its hello.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { path, startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";

const nodeCommand = (code) => ["node", "--require", path("node/register.js"), "--eval", code];
const pythonCommand = (code) => [path(".venv/bin/python"), "-c", code];

const BLOCKING_WORKERS = {
  "Node.js": nodeCommand(`
    const io = require("socket.io")(0, { pingTimeout: 120_000 });
    io.on("connection", (socket) =>
      socket.on("export", (ack) => ack(Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 4000) && "done")),
    );`),
  Python: pythonCommand(`
import asyncio, time, flotilla_socketio
sio = flotilla_socketio.AsyncServer(async_mode="asgi", ping_timeout=120)
@sio.event
async def export(sid):
    time.sleep(4)
    return "done"
async def main():
    await sio.start()
    await asyncio.Event().wait()
asyncio.run(main())`),
};

for (const [language, command] of Object.entries(BLOCKING_WORKERS)) {
  test(`${language}: with a raised ping timeout, a handler may block beyond gateway.worker_timeout`, async (t) => {
    const cluster = await startCluster(t, 1, { "gateway.worker_timeout": "2s" });
    const worker = launch(t, command, {}, cluster);
    await untilWorkers(cluster.nodes, 1);
    assert.equal(await ask(await connect(t, cluster.nodes[0].url), "export"), "done");
    assert.doesNotMatch(worker.output, /worker_timeout/);
  });
}

const SHOP = nodeCommand(`
  const redis = { on() {}, subscribe() {}, psubscribe() {}, publish() {} };
  const adapter = require("@socket.io/redis-adapter").createAdapter(redis, redis, { key: "shop" });
  require("socket.io")(0, { adapter }).on("connection", () => {});`);

const JOBS = {
  "Node.js": (key) =>
    nodeCommand(`
      const { Emitter } = require("@socket.io/redis-emitter");
      new Emitter({ publish: () => console.log("published") }, { key: "${key}" }).emit("${key}");`),
  Python: (key) =>
    pythonCommand(`
import socketio, flotilla_socketio
socketio.RedisManager._publish = lambda *_: print("published")
flotilla_socketio.RedisManager("redis://127.0.0.1:1", channel="${key}", write_only=True).emit("${key}", 1)`),
};

// The unit of `flotilla init` names the application.
for (const [how, env] of Object.entries({ unnamed: {}, named: { FLOTILLA_APPLICATION: "app" } })) {
  test(`a job's emitter reaches the clients only with the application's key (${how})`, async (t) => {
    const cluster = await startCluster(t, 1, { "push.address": "127.0.0.1:0" });
    const [node] = cluster.nodes;
    launch(t, SHOP, env, cluster);
    await untilWorkers(cluster.nodes, 1);
    const heard = [];
    (await connect(t, node.url)).onAny((event) => heard.push(event));
    for (const commandFor of Object.values(JOBS)) {
      for (const key of ["staff", "shop"]) {
        const job = launch(t, commandFor(key), { ...env, FLOTILLA_PUSH_URL: `http://${node.addresses.push}` });
        assert.equal(await within("the end of a job", job.ended), 0, job.output);
        assert.equal(/^published$/m.test(job.output), key === "staff", job.output);
      }
    }
    await until("the emits with the application's key", () => heard.length >= 2);
    assert.deepEqual(heard, ["shop", "shop"]);
  });
}
