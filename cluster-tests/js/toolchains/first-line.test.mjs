// The first line that the package's README offers makes workers where NODE_OPTIONS does not.

import assert from "node:assert/strict";
import { readFileSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ask, connect } from "../../../workers/test/lib/clients.mjs";
import { path, startCluster, untilWorkers } from "../../../workers/test/lib/cluster.mjs";
import { Project, installed, skip } from "./projects.mjs";

const [FIRST_LINE] = /^import .*register.*/m.exec(readFileSync(path("node/README.md"), "utf8"));
const APP = `${FIRST_LINE}
import { createServer } from "node:http";
import { Server } from "socket.io";
const io = new Server(createServer().listen(0, "127.0.0.1"));
io.on("connection", (socket) => socket.on("echo", (text, ack) => ack(text)));`;

async function setUp(t) {
  const project = new Project(t, { "app.mjs": APP });
  symlinkSync(installed("workers/node_modules"), join(project.root, "node_modules"));
  const { nodes, key } = await startCluster(t, 1);
  async function assertServed(workers) {
    await untilWorkers(nodes, workers);
    assert.equal(await ask(await connect(t, nodes[0].url), "echo", "ahoy"), "ahoy");
  }
  return { project, nodes, assertServed, env: { FLOTILLA_URL: nodes[0].workersUrl, FLOTILLA_KEY: key } };
}

test("pm2 runs workers with a running daemon, and again after a reboot", { skip }, async (t) => {
  const { project, nodes, assertServed, env } = await setUp(t);
  project.cleanups.push(() => project.run("pm2 kill"));
  // The unit for systemd starts the daemon in this folder, and without the variables.
  await project.run("cd /; pm2 ping");
  await project.run("pm2 start app.mjs -i 2", env);
  await assertServed(2);
  await project.run("pm2 save; pm2 kill");
  await untilWorkers(nodes, 0);
  await project.run("cd /; pm2 resurrect");
  await assertServed(2);
});

test("Bun runs a worker", { skip }, async (t) => {
  const { project, nodes, assertServed, env } = await setUp(t);
  project.start("bun app.mjs", env);
  await assertServed(1);
  // The worker answers a polling handshake with a `ServerResponse` on a stream of its own, which Bun must support.
  const polling = await connect(t, nodes[0].url, { transports: ["polling"] });
  assert.equal(await ask(polling, "echo", "ahoy"), "ahoy");
});
