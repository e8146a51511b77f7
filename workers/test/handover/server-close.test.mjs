// The `server.close()` of a stopping Node.js worker does not wait for the clients that its port proxies.

import assert from "node:assert/strict";
import { once } from "node:events";
import { Agent, get } from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { WebSocket } from "ws";
import { ask, connect } from "../lib/clients.mjs";
import { path, startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";

const REGISTER = { NODE_OPTIONS: `--require "${path("node/register.js")}"` };
const IMPORT = { PACKAGE: "@flotilla/socket.io", FLOTILLA_HANDOVER: "seamless" };

/** `urls` of the process are its two ports. */
async function startWorker(cluster, count, env) {
  const worker = cluster.spawn(path("test/apps/closing.js"), cluster.nodes, { FLOTILLA_APPLICATION: "shop", ...env });
  await untilWorkers(cluster.nodes, count);
  const ports = () => [...worker.output.matchAll(/^port (\d+)$/gm)];
  await worker.until("two ports", () => ports().length === 2);
  return Object.assign(worker, { urls: ports().map(([, port]) => `http://127.0.0.1:${port}`) });
}

/** A worker serves the handshakes of its own port. So the first request goes to `worker`, and all others to `url`. */
async function clientOf(t, worker, url, { transports = ["polling", "websocket"], ...options } = {}) {
  const agent = new Agent({ keepAlive: true });
  agent.addRequest = (request, target) => {
    delete agent.addRequest;
    agent.addRequest(request, { ...target, port: new URL(worker.urls[1]).port });
  };
  const client = await connect(t, url, { agent, transports, ...options });
  await until("the last transport", () => client.io.engine.transport.name === transports.at(-1));
  assert.equal(await ask(client, "who"), worker.pid);
  return client;
}

async function assertEnd(worker) {
  assert.equal(await within("the exit", worker.ended, () => worker.output), 0);
  assert.match(worker.output, /^saved$/m);
}

test("with clients of another worker", async (t) => {
  const cluster = await startCluster(t, 1);
  const other = await startWorker(cluster, 1, REGISTER);

  for (const [name, env, signal = "SIGTERM"] of [
    ["with register", REGISTER],
    ["with the handover seamless", { ...REGISTER, FLOTILLA_HANDOVER: "seamless" }],
    ["with the changed import, once its own clients are disconnected", { ...IMPORT, SHUTDOWN: "disconnect" }],
    ["without a signal, once its first server has closed", IMPORT, "SIGUSR2"],
  ]) {
    await t.test(`the servers close ${name}`, async (t) => {
      const worker = await startWorker(cluster, 2, env);
      t.after(() => worker.stop("SIGKILL").then(() => untilWorkers(cluster.nodes, 1)));
      const url = worker.urls[1];
      // The close of an idle server stops the worker.
      if (signal === "SIGTERM") await clientOf(t, other, worker.urls[0]);
      await clientOf(t, other, url);
      await clientOf(t, other, url, { transports: ["polling"], reconnection: true, reconnectionDelay: 10 });
      await clientOf(t, worker, url);
      worker.child.kill(signal);
      await assertEnd(worker);
    });
  }

  await t.test("a close that nobody awaits ends the clients, too", async (t) => {
    const worker = await startWorker(cluster, 2, { ...REGISTER, SHUTDOWN: "no wait" });
    t.after(() => worker.stop("SIGKILL").then(() => untilWorkers(cluster.nodes, 1)));
    const client = await clientOf(t, other, worker.urls[0]);
    worker.child.kill("SIGTERM");
    await until("the end of the client", () => !client.connected);
  });

  await t.test("a worker that has not stopped still serves its clients through a closed server", async (t) => {
    const worker = await startWorker(cluster, 2, IMPORT);
    const clients = [await clientOf(t, worker, worker.urls[0]), await clientOf(t, other, worker.urls[1])];
    worker.child.kill("SIGTERM");
    await worker.until("the close", () => worker.output.includes("closing"));
    // The whole shutdown of a further worker takes longer than a wrong cut would.
    const further = await startWorker(cluster, 3, REGISTER);
    await clientOf(t, other, further.urls[0]);
    await further.stop("SIGTERM");
    assert.deepEqual(await Promise.all(clients.map((client) => ask(client, "who"))), [worker.pid, other.pid]);
  });
});

test("a standby ends the WebSockets that it has passed on, and lets pages finish", async (t) => {
  const cluster = await startCluster(t, 1, { "gateway.placement": "single" });
  const active = await startWorker(cluster, 1, REGISTER);
  const client = await clientOf(t, active, cluster.nodes[0].url);
  const standby = await startWorker(cluster, 2, REGISTER);
  const ws = new WebSocket(`${standby.urls[0].replace("http", "ws")}/own`);
  await within("a WebSocket", once(ws, "open"));
  const page = once(get(standby.urls[0], { agent: false }), "response").then(([response]) => text(response));
  await until("the page at the active worker", () => active.output.includes("page"));
  standby.child.kill("SIGTERM");
  const closed = once(ws, "close");
  await until("the standby's handover", async () => (await cluster.nodes[0].metric("flotilla_workers")) === 1);
  client.emit("finish pages");
  assert.equal(await within("the page", page), "whole");
  await within("the end of the WebSocket", closed, () => standby.output);
  assert.equal(await standby.ended, 0);
});
