// Installs the Python package as a user does, beside the oldest supported python-socketio and websockets.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { cpSync, existsSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { connect, next } from "../lib/clients.mjs";
import { path, startCluster } from "../lib/cluster.mjs";
import { startLoad } from "../lib/load.mjs";
import { runJob } from "./push.mjs";
import { startServer } from "./servers.mjs";

test("the package installs from a git URL, and works with the oldest versions that it allows", async (t) => {
  const cluster = await startCluster(t, 1);
  const [repository, packages] = ["repository", "packages"].map((name) => join(cluster.directory, name));
  const run = (command, ...args) => promisify(execFile)(command, args, { cwd: repository });
  cpSync(path("python"), join(repository, "workers/python"), { recursive: true });
  const git = (...args) => run("git", "-c", "user.name=test", "-c", "user.email=test@example.com", ...args);
  await git("init");
  await git("add", ".");
  await git("commit", "--no-gpg-sign", "--message", "Add the package");
  const wanted = [
    `flotilla-worker[socketio] @ git+file://localhost${repository}#subdirectory=workers/python`,
    "python-socketio==5.11.0",
    "websockets==15.0",
  ];
  await run(path(".venv/bin/python"), "-m", "pip", "install", "--no-compile", "--target", packages, ...wanted);
  for (const name of ["flotilla_worker", "flotilla_socketio"]) assert.ok(existsSync(join(packages, name, "py.typed")));

  const env = { PYTHONPATH: packages };
  const first = await startServer(cluster, "aiohttp", cluster.nodes, env);
  const load = await startLoad(t, cluster.nodes);
  await startServer(cluster, "aiohttp", cluster.nodes, env);
  assert.equal(await first.stop("SIGTERM"), 0);
  await load.progress();
  await load.finish();
  (await connect(t, cluster.nodes[0].url)).disconnect();
  assert.equal(await next(load.senders[0].client, "left"), "no reason");
});

test("install() reaches a framework that imports the libraries itself, and keeps two servers apart", async (t) => {
  const code = `
import flotilla_socketio
flotilla_socketio.install()
import flask, flask_socketio, socketio, werkzeug.serving
app = flask.Flask("app")
public, internal = flask_socketio.SocketIO(app, async_mode="threading"), socketio.Server(async_mode="threading")
public.on_event("say", print)
internal.on("delete", print)
werkzeug.serving.make_server("127.0.0.1", 0, app).serve_forever()`;
  const cluster = await startCluster(t, 1);
  const [exit, output] = await runJob(t, code, { FLOTILLA_URL: cluster.nodes[0].workersUrl });
  assert.equal(exit, 3, output);
  assert.match(output, /two Socket.IO servers with different handlers/);
});
