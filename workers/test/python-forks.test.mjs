// The forked child of a Python worker neither disturbs the worker's connections, nor keeps them open.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { ask, connect } from "./lib/clients.mjs";
import { startCluster, until, untilWorkers } from "./lib/cluster.mjs";
import { launch } from "./lib/launch.mjs";
import { scriptedNode } from "./lib/scripted.mjs";

/** The command, and the `KIND` of `app.py`. Each of these web servers shows a client's socket in another way. */
const SERVERS = [
  ["uvicorn --host 127.0.0.1 --port 0 app:app", "mounted"],
  ["hypercorn -w 0 -b 127.0.0.1:0 app:app", "mounted"],
  ["python app.py", "aiohttp"],
  ["python app.py", "threading"],
  ["python app.py", "gevent"],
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

/** Resolves to an application that has forked after its clients have connected. The first client is at the node. */
async function startForked(t, command, KIND) {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  const app = launch(t, `python -m flotilla_socketio ${command}`, { KIND, PORT: "0" }, cluster);
  const url = await app.url();
  await untilWorkers([node], 1);
  const clients = [await connect(t, node.url)];
  // The child also inherits the greenlets of gevent's web server, which would accept the next polls.
  const transports = KIND === "gevent" ? ["websocket"] : ["websocket", "polling"];
  for (const transport of transports) clients.push(await connect(t, url, { transports: [transport] }));
  await ask(clients[0], "fork");
  await app.says(/the child runs/);
  const [pid] = await ask(clients[0], "who");
  for (const client of clients) assert.equal((await ask(client, "who"))[0], pid);
  assert.equal(await node.metric("flotilla_workers"), 1);
  assert.doesNotMatch(app.output, /a child has run disconnect|no link|Traceback/i);
  return { node, clients, pid };
}

const untilClosed = (clients) =>
  until(
    "the end of all connections",
    () => clients.every(({ connected }) => !connected),
    () => clients.map(({ connected }) => connected),
  );

describe("beside a forked child", { concurrency: 2 }, () => {
  for (const [command, kind] of SERVERS) {
    test(`${command}, ${kind}: clients are served, and notice that their worker is killed`, async (t) => {
      const { clients, pid } = await startForked(t, command, kind);
      process.kill(pid, "SIGKILL");
      await untilClosed(clients);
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
