// The forked child of a Python worker neither disturbs the worker's connections, nor keeps them open.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { Agent } from "node:http";
import { describe, test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

/** The command, and the `KIND` of `app.py`. Each of these web servers shows a client's socket in another way. */
const SERVERS = [
  ["uvicorn --host 127.0.0.1 --port 0 app:app", "mounted"],
  ["hypercorn -w 0 -b 127.0.0.1:0 app:app", "mounted"],
  ["python app.py", "aiohttp"],
  ["python app.py", "threading"],
  ["python app.py", "gevent"],
  ["python app.py", "eventlet"],
];

/** Its first dial forks a child, before the worker knows the new socket. */
const FORK_IN_DIAL = `
import os, socket, time
def connect_and_fork(self, address):
    del socket.socket.connect
    try:
        self.connect(address)
    finally:
        if os.fork() == 0:
            time.sleep(600)
socket.socket.connect = connect_and_fork`;

const DIALLERS = {
  flotilla_worker: `
import asyncio, flotilla_worker
asyncio.run(flotilla_worker.Worker().run())`,
  threads: `
import flotilla_socketio
flotilla_socketio.Server(async_mode="threading").start()
time.sleep(600)`,
};

/** Resolves when the polling clients have no request in progress. The result lets them send their next polls. */
async function holdPolls(clients) {
  const hold = async (client) => {
    const { transport } = client.io.engine;
    let isHeld = false;
    transport.doPoll = () => (isHeld = true);
    // The ack ends the current poll.
    await ask(client, "who");
    await until("the end of a client's requests", () => isHeld && transport.writable);
    return transport;
  };
  const transports = await Promise.all(clients.map(hold));
  return () => {
    for (const transport of transports) {
      delete transport.doPoll;
      transport.doPoll();
    }
  };
}

/**
 * Resolves to an application that has forked after its clients have connected. The first client is at the node.
 * The clients in `held` were between two polls at the fork. The second of them reuses its connections, like a browser.
 */
async function startForked(t, command, KIND) {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  const app = launch(t, `python -m flotilla_socketio ${command}`, { KIND, PORT: "0" }, cluster);
  const url = await app.url();
  await untilWorkers([node], 1);
  const polling = (agent) => connect(t, url, { transports: ["polling"], agent });
  const held = [await polling(false), await polling(new Agent({ keepAlive: true }))];
  const clients = [await connect(t, node.url), await connect(t, url), await polling(false), ...held];
  const resumePolls = await holdPolls(held);
  await ask(clients[0], "fork");
  await app.says(/the child runs/);
  resumePolls();
  const [pid] = await ask(clients[0], "who");
  for (const client of clients) assert.equal((await ask(client, "who"))[0], pid);
  assert.equal(await node.metric("flotilla_workers"), 1);
  assert.doesNotMatch(app.output, /a child has run disconnect|no link|Traceback/i);
  return { node, app, clients, held, pid };
}

/** The kernel's TCP sockets at the port of a client's server. */
function connectionsOf(client) {
  const port = `:${Number(client.io.opts.port).toString(16).toUpperCase().padStart(4, "0")} `;
  const rows = readFileSync("/proc/net/tcp", "utf8").split("\n");
  return rows.filter((row) => row.includes(port)).join("\n");
}

const untilClosed = (clients) =>
  until(
    "the end of all connections",
    () => clients.every(({ connected }) => !connected),
    () => clients.map((client) => client.connected && connectionsOf(client)),
  );

describe("beside a forked child", { concurrency: 2 }, () => {
  for (const [command, kind] of SERVERS) {
    test(`${command}, ${kind}: clients are served, and notice that their worker is killed`, async (t) => {
      const { app, clients, held, pid } = await startForked(t, command, kind);
      const resumePolls = await holdPolls(held);
      process.kill(pid, "SIGKILL");
      await untilClosed(clients.filter((client) => !held.includes(client)));
      resumePolls();
      await untilClosed(clients);
      assert.notDeepEqual(app.group, [], `the child has ended:\n${app.output}`);
    });
  }

  test("clients at the application's port notice that their node is killed", async (t) => {
    const { node, clients } = await startForked(t, ...SERVERS[0]);
    await node.stop("SIGKILL");
    await untilClosed(clients);
  });

  for (const [name, code] of Object.entries(DIALLERS)) {
    test(`${name}: the link ends with the worker, also if it has forked while it dialled`, async (t) => {
      const node = await scriptedNode(t);
      const app = launch(t, ["python", "-c", FORK_IN_DIAL + code], { FLOTILLA_URL: node.workersUrl });
      const { ws } = await node.link({});
      app.child.kill("SIGKILL");
      await until("the end of the link", () => ws.readyState === ws.CLOSED);
    });
  }
});
