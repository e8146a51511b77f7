// A Node.js worker inside the tools around it: error reporters, tracing, test runners, and frameworks with an own engine.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { after, before, test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { Server as Engine } from "engine.io";
import { ask, connect, next } from "../lib/clients.mjs";
import { Cluster, Process, path, within } from "../lib/cluster.mjs";
import { serve } from "../lib/servers.mjs";

const cluster = new Cluster();
before(() => cluster.start(1));
after(() => cluster.stop());

function createServer(t) {
  const io = new Server({
    flotilla: { handover: "seamless", url: cluster.nodes[0].workersUrl, key: cluster.key, application: "" },
  });
  t.after(() => io.close());
  return io;
}

test("a server can be created below a frame without a script name, which Deno reports for built-in functions", async () => {
  const program = `
    require("node:util").getCallSites = () => [{ scriptName: null }];
    new (require("@flotilla/socket.io").Server)({ flotilla: { url: "${cluster.nodes[0].workersUrl}" } });`;
  const running = new Process(process.execPath, ["-e", program], {}, { cwd: path(".") });
  assert.equal(await within("the exit", running.ended), 0, running.output);
});

test("a refused worker exits although a listener takes unhandled rejections, unless it calls start", async () => {
  const spawn = (env) => cluster.spawn(path("test/apps/reporting.js"), undefined, { FLOTILLA_KEY: "wrong", ...env });
  const [automatic, explicit] = [spawn(), spawn({ CALLS_START: "1" })];
  assert.equal(await within("the exit", automatic.ended, () => automatic.output), 1);
  assert.match(automatic.output, /reported: .*refused the key[^]*this worker exits.*refused the key/);
  assert.equal(await within("the end", explicit.ended, () => explicit.output), 0);
  assert.match(explicit.output, /caught: .*refused the key/);
});

test("handlers do not run in the async context of the request that has started the server", async (t) => {
  const trace = new AsyncLocalStorage();
  const io = createServer(t);
  io.on("connection", (socket) => socket.on("trace", (ack) => ack(trace.getStore() ?? "none")));
  await trace.run("the first request", () => io.start());
  const client = await connect(t, cluster.nodes[0].url);
  assert.equal(await ask(client, "trace"), "none");
  client.close();
});

test("a worker with fake timers sends acks, and closes", async (t) => {
  const worker = await cluster.worker("fake-timers.js");
  const client = await connect(t, cluster.nodes[0].url);
  client.emit("without an ack");
  assert.equal(await ask(client, "count"), 1);
  client.emit("close");
  assert.equal(await within("the end", worker.ended, () => worker.output), 0);
  assert.match(worker.output, /^closed$/m);
});

for (const number of [1, 2]) {
  test(`test ${number} of a suite gets a server of its own`, async (t) => {
    const io = await serve(t, cluster, { flotilla: { application: undefined } });
    io.on("connection", (socket) => socket.on("number", (ack) => ack(number)));
    assert.equal(await ask(await connect(t, io.url), "number"), number);
  });
}

test("io.bind(engine) warns, and the steps of the warning work", async (t) => {
  const io = createServer(t);
  const warning = next(process, "warning");
  io.bind(new Engine());
  assert.match((await warning).message, /io\.bind\(engine\).*Call io\.start\(\).*send the clients to the nodes/);
  io.on("connection", (socket) => socket.on("hello", (ack) => ack("hello")));
  await io.start();
  assert.equal(await ask(await connect(t, cluster.nodes[0].url), "hello"), "hello");
});
