// A process that has FLOTILLA_URL becomes a worker only if it serves the application. Otherwise it says why not.

import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { describe, test } from "node:test";
import apiClient from "api.io/api.io-client.js";
import { build } from "esbuild";
import { ask, connect, next } from "../lib/clients.mjs";
import { path, startCluster, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const REGISTER = { NODE_OPTIONS: `--require "${path("node/register.js")}"` };
const workersOf = ({ nodes: [node] }) => node.metric("flotilla_workers");
const linked = (app, cluster) => app.untilStarted("a link", async () => (await workersOf(cluster)) === 1);

function write({ directory }, name, text) {
  const file = join(directory, name);
  mkdirSync(dirname(file), { recursive: true });
  writeFileSync(file, text);
  return file;
}

const SHOWS_INFO = "import logging; logging.basicConfig(level=logging.INFO)";

const JOB = `
import multiprocessing, socket, threading, time, wsgiref.simple_server
import flotilla_socketio
sio = flotilla_socketio.Server(async_mode="threading")
def forward_sensor():
    sio.emit("value", socket.create_server(("127.0.0.1", 0)).accept()[0].recv(100))
if __name__ == "__main__":
    metrics = wsgiref.simple_server.make_server("127.0.0.1", 0, wsgiref.simple_server.demo_app)
    multiprocessing.get_context("forkserver").Process(target=time.sleep, args=[600]).start()
    multiprocessing.Process(target=forward_sensor).start()
    threading.Thread(target=forward_sensor).start()
    metrics.serve_forever()`;

// Each port leads to the server or to the application, but serves neither. Native code waits in `epoll`, as gRPC does.
const JOB_WITH_APPLICATION = `
import asyncio, flask, select, socket, threading, wsgiref.simple_server
from flotilla_socketio.flask import SocketIO
async def main(app):
    sio = SocketIO(app, async_mode="threading")
    sio.on_event("say", print)
    def gauge(environ, start_response):
        return [b"%d" % len(sio.server.manager.rooms)]
    threading.Thread(target=wsgiref.simple_server.make_server("127.0.0.1", 0, gauge).serve_forever).start()
    native, port = select.epoll(), socket.create_server(("127.0.0.1", 0))
    native.register(port)
    await asyncio.start_server(lambda reader, writer: sio.emit(app.name), "127.0.0.1", 0)
    await asyncio.Event().wait()
asyncio.run(main(flask.Flask("app")))`;

const WITHOUT_HANDLERS = `
import flotilla_socketio, uvicorn
sio = flotilla_socketio.AsyncServer(async_mode="asgi")
async def api(scope, receive, send):
    await sio.emit("called")
uvicorn.run(api, port=0, lifespan="off")`;

const WITH_HANDLER = `
import flotilla_socketio as socketio, time, waitress, wsgiref.simple_server
sio = socketio.Server(async_mode="threading")
sio.on("say", print)
`;
const WSGIREF = `wsgiref.simple_server.make_server("127.0.0.1", 0, socketio.WSGIApp(sio)).serve_forever()`;
const WITHOUT_PATH = `waitress.serve(lambda *_: sio.emit("called"), listen="127.0.0.1:0")`;

const TOO_LATE = `
import socketio, time
sio = socketio.AsyncServer()
import flotilla_socketio
flotilla_socketio.install()
time.sleep(600)`;

const EARLY_IMPORT = `
from socketio import AsyncServer
import flotilla_socketio, time
flotilla_socketio.install()
sio = AsyncServer()
time.sleep(600)`;

const WRONG_MODE = `
import flotilla_socketio as socketio, waitress
waitress.serve(socketio.WSGIApp(socketio.Server(async_mode="gevent")), listen="127.0.0.1:0")`;

const IN_A_THREAD = `
import threading, time, uvicorn
import flotilla_socketio as socketio
sio = socketio.AsyncServer(async_mode="asgi")
@sio.event
async def save(sid):
    await sio.emit("started")
    while not sio._uplink._is_stopping:
        await sio.sleep(0.01)
    return True
threading.Thread(target=uvicorn.run, args=[socketio.ASGIApp(sio)], kwargs={"port": 0, "lifespan": "off"}).start()
time.sleep(600)`;

// As with `fastapi dev`, the reloader has imported the application. Its child starts after the time of the warning.
const SLOW_CHILD = `
import time, uvicorn
if __name__ != "__main__":
    time.sleep(6)
import flotilla_socketio as socketio
sio = socketio.AsyncServer(async_mode="asgi")
app = socketio.ASGIApp(sio)
if __name__ == "__main__":
    uvicorn.run("__main__:app", port=0, reload=True)`;

const COUNTS_THREADS = `
import os, socketio
app = socketio.WSGIApp(socketio.Server(async_mode="threading"))
os.register_at_fork(before=lambda: print("threads at the fork:", len(os.listdir("/proc/self/task"))))`;

describe("a process with FLOTILLA_URL", { concurrency: 6 }, () => {
  for (const [what, code, message] of [
    ["a job with ports of its own", SHOWS_INFO + JOB, /^INFO:.*accepts no connections.*call sio.start\(\)/m],
    ["a job that has built the application", SHOWS_INFO + JOB_WITH_APPLICATION, /^INFO:.*accepts no connections/m],
    ["a web server that only emits", SHOWS_INFO + WITHOUT_HANDLERS, /^INFO:.*accepts no connections/m],
    ["install() after the server", TOO_LATE, /was called after a Socket.IO server.*python -m flotilla_socketio/],
    ["install() after the import of a class", EARLY_IMPORT, /imported before install.*python -m flotilla_socketio/],
    ["gevent under a web server with threads", WRONG_MODE, /no greenlet.*async_mode='threading'/],
  ]) {
    test(`says why it takes no clients: ${what}`, async (t) => {
      const cluster = await startCluster(t, 1);
      await launch(t, ["python", write(cluster, "main.py", code)], {}, cluster).says(message);
      assert.equal(await workersOf(cluster), 0);
    });
  }

  test("says that FLOTILLA_SERVER keeps a server out of the cluster", async (t) => {
    const env = { PACKAGE: "@flotilla/socket.io", FLOTILLA_URL: (await scriptedNode(t)).workersUrl };
    const app = launch(t, "node app.js", { ...env, FLOTILLA_SERVER: "2" });
    await app.says(/^Flotilla: .*server 1 .* without the cluster, because FLOTILLA_SERVER is 2/m);
  });

  test("says that a server gets requests, but has not started", async (t) => {
    const program = `const io = require("@flotilla/socket.io")();
      require("node:http").createServer((...args) => io.engine.handleRequest(...args)).listen(0, "127.0.0.1")`;
    const app = launch(t, ["node", "-e", program], { FLOTILLA_URL: (await scriptedNode(t)).workersUrl });
    assert.equal((await fetch(`${await app.url()}/socket.io/?EIO=4&transport=polling`)).status, 503);
    await app.says(/gets requests, but has not started.*Call io.start\(\)/);
  });

  const LISTEN = `require("node:http").createServer(() => {}).on("upgrade", () => {}).listen(0, "127.0.0.1")`;
  const CHILD = `require("node:child_process").spawn(process.execPath, ["-e", "setInterval(() => {}, 1000)"], { env: {} })`;

  /** Resolves to the output of a program after the package has checked the process. Its intervals are short. */
  async function outputAfterChecks(t, code) {
    const program = `const { setInterval } = globalThis;
      require("node:timers").setInterval = (run) => setInterval(run, 50);
      require("@flotilla/socket.io/register");
      setInterval(() => console.log("alive"), 100);
      ${code}`;
    const app = launch(t, ["node", "-e", program], { FLOTILLA_URL: (await scriptedNode(t)).workersUrl });
    await app.says(/(^alive$[^]*){3}/m);
    return app.output;
  }

  for (const [what, code] of [
    ["a slow start before the server exists", ""],
    ["a slow start that runs a migration", `require("socket.io"); ${CHILD}`],
    ["a job with a server and a port of its own", `require("socket.io")(); ${LISTEN}`],
    ["a server for pages", LISTEN],
    ["a server that stays out of the cluster", `require("socket.io")(${LISTEN}, { flotilla: false })`],
  ]) {
    test(`gets no warning: ${what}`, async (t) => assert.doesNotMatch(await outputAfterChecks(t, code), /Warning/));
  }

  test("says that a launcher has started its child without register", async (t) => {
    assert.match(await outputAfterChecks(t, CHILD), /started a Node.js process without register/);
  });

  const python = (code) => ["python", "-c", WITH_HANDLER + code];
  const node = (code) => ["node", "-e", `const io = new (require("@flotilla/socket.io").Server)(); ${code}`];

  for (const [command, FLOTILLA_ROLE, reason] of [
    [python("time.sleep(600)"), "worker", "FLOTILLA_ROLE is worker"],
    [node(""), "worker", "FLOTILLA_ROLE is worker"],
    [python(WSGIREF), "", "socketserver serves its application"],
    [python(WITHOUT_PATH), "", "waitress serves its application"],
  ]) {
    test(`${command[0]} becomes a worker, because ${reason}`, async (t) => {
      const scripted = await scriptedNode(t);
      const app = launch(t, command, { FLOTILLA_URL: scripted.workersUrl, FLOTILLA_ROLE });
      await app.says(new RegExp(`becomes a worker, because ${reason}`));
      await scripted.link();
    });
  }

  for (const command of [python(`sio.start(); sio.emit("news")`), node(`io.start().then(() => io.emit("news"))`)]) {
    test(`${command[0]} never starts with the role job, and refuses an unknown role`, async (t) => {
      const FLOTILLA_URL = (await scriptedNode(t)).workersUrl;
      const [job, unknown] = ["job", "web"].map((role) => launch(t, command, { FLOTILLA_URL, FLOTILLA_ROLE: role }));
      assert.deepEqual(await within("the ends", Promise.all([job.ended, unknown.ended])), [1, 1]);
      assert.match(job.output, /FLOTILLA_ROLE is job.*FLOTILLA_PUSH_URL/);
      assert.doesNotMatch(job.output, /becomes a worker/);
      assert.match(unknown.output, /FLOTILLA_ROLE is .web.. Set it to worker or job/);
    });
  }

  test("says that register cannot replace code inside a bundle", async (t) => {
    const cluster = await startCluster(t, 1);
    const outfile = join(cluster.directory, "bundle.cjs");
    await build({
      entryPoints: [path("test/apps/launched/app.js")],
      bundle: true,
      platform: "node",
      minify: true,
      outfile,
    });
    await launch(t, ["node", outfile], REGISTER, cluster).says(/takes no clients.*cannot replace code inside a bundle/);
  });

  test("takes clients from an ES bundle with the changed import", async (t) => {
    const cluster = await startCluster(t, 1);
    const outfile = join(cluster.directory, "bundle.mjs");
    const stdin = { contents: 'new (require("@flotilla/socket.io").Server)(0);', resolveDir: path(".") };
    const js = 'import { createRequire } from "node:module"; const require = createRequire(import.meta.url);';
    await build({ stdin, bundle: true, platform: "node", format: "esm", banner: { js }, outfile });
    await launch(t, ["node", outfile], {}, cluster).says(/linked to the node/);
  });

  test("names an alias from socket.io to the package", async (t) => {
    const cluster = await startCluster(t, 1);
    const alias = { "socket.io": path("node/index.js") };
    const outfile = join(cluster.directory, "bundle.cjs");
    await build({ entryPoints: [path("test/apps/launched/app.js")], bundle: true, platform: "node", alias, outfile });
    const app = launch(t, ["node", outfile], {}, cluster);
    assert.equal(await within("the end", app.ended), 1);
    assert.match(app.output, /^Error: An alias resolves socket\.io.*Remove the alias/m);
  });

  test("does not warn as the reloader of a slow child", async (t) => {
    const cluster = await startCluster(t, 1);
    const app = launch(t, ["python", write(cluster, "main.py", SLOW_CHILD)], {}, cluster);
    await linked(app, cluster);
    assert.doesNotMatch(app.output, /takes no clients/);
  });

  test("has no thread when gunicorn forks it with a preloaded application", async (t) => {
    const cluster = await startCluster(t, 1);
    write(cluster, "main.py", COUNTS_THREADS);
    const gunicorn = "gunicorn --no-control-socket -b 127.0.0.1:0 --preload --threads 2 main:app --chdir";
    const app = launch(t, [...`python -m flotilla_socketio ${gunicorn}`.split(" "), cluster.directory], {}, cluster);
    await linked(app, cluster);
    assert.match(app.output, /^threads at the fork: 1$/m);
  });

  test("names each copy of Socket.IO that has another major version", async (t) => {
    const cluster = await startCluster(t, 1);
    const copies = { "0.9.19": "lib/socket.io.js", "1.7.4": "lib/index.js", "3.1.2": "dist/index.js" };
    const files = Object.entries(copies).map(([version, main]) => {
      write(cluster, `${version}/node_modules/socket.io/package.json`, JSON.stringify({ version }));
      return write(cluster, `${version}/node_modules/socket.io/${main}`, "");
    });
    const app = launch(t, ["node", "-e", `${JSON.stringify(files)}.forEach(require)`], REGISTER, cluster);
    await within("the end", app.ended);
    assert.match(app.output, /cannot replace Socket.IO 0.9.19.*without the cluster.*docs\/rust\/dialects/);
    assert.match(app.output, /replaced Socket.IO 1.7.4[^]*replaced Socket.IO 3.1.2/);
  });

  test("serves api.io and its own client, without a setting for its revision", async (t) => {
    const cluster = await startCluster(t, 1);
    const app = launch(t, "node api.js", REGISTER, cluster);
    await linked(app, cluster);
    assert.match(app.output, /replaced Socket.IO 2/);
    const [{ url }] = cluster.nodes;
    t.after(() => apiClient.disconnect());
    await within("the definitions", apiClient.connect({ hostname: "127.0.0.1", port: new URL(url).port }));
    assert.deepEqual(await within("a sum", apiClient.numbers.sum(1, 2)), [3, "ann"]);
    await assert.rejects(connect(t, url, { extraHeaders: { cookie: "apiio=banned" } }), /banned/);
  });

  test("hands over at SIGTERM although its web server runs in a thread", async (t) => {
    const cluster = await startCluster(t, 1);
    const app = launch(t, ["python", write(cluster, "main.py", IN_A_THREAD)], {}, cluster);
    await linked(app, cluster);
    const client = await connect(t, cluster.nodes[0].url);
    const [saved, exit] = await Promise.all([
      ask(client, "save"),
      next(client, "started").then(() => app.stop("SIGTERM")),
    ]);
    assert.deepEqual([saved, exit], [true, "SIGTERM"]);
  });

  test("python -m flotilla_socketio keeps another sitecustomize, and names an unknown command", async (t) => {
    const cluster = await startCluster(t, 1);
    write(cluster, "sitecustomize.py", "import os; os.SITE = 'kept'");
    const env = { PYTHONPATH: `${path("python")}:${cluster.directory}` };
    const code = "import os, flask_socketio; print(os.SITE, flask_socketio.SocketIO.__module__)";
    const [known, unknown] = [["-c", code], ["no-such-server"]].map((command) =>
      launch(t, ["python", "-m", "flotilla_socketio", ...command], env),
    );
    assert.deepEqual(await within("the ends", Promise.all([known.ended, unknown.ended])), [0, 1]);
    assert.equal(known.output, "kept flotilla_socketio.flask\n");
    assert.match(unknown.output, /no-such-server is neither a command/);
  });
});
