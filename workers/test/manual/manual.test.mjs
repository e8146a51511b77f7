// Runs the samples of the manual's pages on workers and recovery.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { test } from "node:test";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { path, startCluster, until } from "../lib/cluster.mjs";

/** The first block of a page in this language. */
function sample(page, language = "js") {
  const text = readFileSync(path(`../docs/${page}.md`), "utf8");
  return text.split(`\`\`\`${language}\n`)[1].split("```")[0];
}

/** Runs a page's client against `node`, and collects its output. */
function runClient(t, page, node) {
  const lines = [];
  const io = (_url, options) => open(t, node.url, { reconnection: true, reconnectionDelay: 20, ...options });
  const socket = new Function("io", "console", `${sample(page)} return socket;`)(io, { log: (it) => lines.push(it) });
  return { socket, lines };
}

/** Starts the application of getting-started/nodejs.md, with `more` code at its end. */
async function startApp(cluster, name, more, env) {
  const file = join(cluster.directory, `${name}.cjs`);
  writeFileSync(
    file,
    `${sample("getting-started/nodejs").replace("8080", "0")}${more}; io.start().then(() => console.log("ready"));`,
  );
  const register = { NODE_PATH: path("node_modules"), NODE_OPTIONS: "-r @flotilla/socket.io/register" };
  const worker = cluster.spawn(file, cluster.nodes, { ...register, ...env });
  await worker.until("a linked worker", () => /^ready$/m.test(worker.output));
  return worker;
}

test("the clients of a document share a worker, and socket.data survives a seamless handover", async (t) => {
  const [, placement] = /placement = "(.*)"/.exec(sample("guides/stateful-and-single-process-apps", "toml"));
  const cluster = await startCluster(t, 1, { "gateway.placement": placement });
  const handlers = sample("guides/stateful-and-single-process-apps") + sample("guides/zero-downtime-deploys");
  const start = (name) => startApp(cluster, name, handlers, { FLOTILLA_HANDOVER: "seamless" });
  const edit = () => connect(t, cluster.nodes[0].url, { query: { doc: "7" } });
  const first = await start("first");
  const ann = await edit();
  await start("second");
  const bob = await edit();
  assert.deepEqual([await ask(ann, "edit"), await ask(bob, "edit"), await ask(ann, "click")], [1, 2, 1]);
  ann.emit("say", "ahoy");
  assert.equal(await next(bob, "said"), "ahoy");
  await first.stop("SIGTERM");
  assert.equal(await ask(ann, "click"), 2);
});

test("with the handover reconnect, a client retries the event that a killed worker has lost", async (t) => {
  const cluster = await startCluster(t, 1);
  const logOrders = `io.on("connection", (socket) => socket.on("order", ({ id }) => console.log("order", id)))`;
  const orderAt = (worker) => worker.until("the order", () => /^order (.{36})$/m.exec(worker.output)?.[1]);
  const first = await startApp(cluster, "first", logOrders);
  runClient(t, "concepts/worker-failures", cluster.nodes[0]);
  const id = await orderAt(first);
  await first.stop("SIGKILL");
  assert.equal(await orderAt(await startApp(cluster, "second", logOrders)), id);
});

test("a client of the Python application recovers the event that it has missed", async (t) => {
  const cluster = await startCluster(t, 1, { "namespaces./.recovery.max_age": "2m" });
  const [node] = cluster.nodes;
  const file = join(cluster.directory, "main.py");
  const install = "import flotilla_socketio, uvicorn\nflotilla_socketio.install()\n";
  writeFileSync(file, `${install}${sample("getting-started/python", "python")}uvicorn.run(app, port=0)\n`);
  await cluster.spawn(file).until("a worker", async () => (await node.metric("flotilla_workers")) === 1);
  const { socket, lines } = runClient(t, "guides/connection-state-recovery", node);
  socket.emit("say", "first");
  await next(socket, "said");
  socket.io.reconnection(false);
  await Promise.all([next(socket, "disconnect"), socket.io.engine.close()]);
  const other = await connect(t, node.url);
  await next(other.emit("say", "missed"), "said");
  socket.connect();
  await until("the recovery", () => lines.length === 4);
  assert.deepEqual(lines.map((line) => line.split(":")[0]).sort(), ["first", "missed", "new socket", "recovered"]);
});

test("the emitter for a build needs its variable only at the first use", (t) => {
  const { env } = process;
  process.env = { ...env, NODE_ENV: "production" };
  t.after(() => (process.env = env));
  const blocks = readFileSync(path("../docs/guides/background-jobs.md"), "utf8").split("```js\n");
  const [code] = blocks.find((block) => block.includes("getEmitter")).split("```");
  const load = new Function("require", `${code} return getEmitter;`);
  assert.throws(load(createRequire(import.meta.url)), /Set FLOTILLA_PUSH_URL/);
});
