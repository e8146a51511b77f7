// A Python server starts again for each test of a suite, runs beside tracers, and passes requests on.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import net from "node:net";
import { hostname } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { Cluster, Process, path, within } from "../lib/cluster.mjs";
import { startKeyed } from "../lib/keyed.mjs";
import { launch } from "../lib/launch.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const CONNECTION = {
  id: "c",
  url: "/",
  headers: {},
  address: "127.0.0.1",
  port: 0,
  secure: false,
  remote: false,
  protocol: 4,
};

const SHOWS_INFO = "import logging; logging.basicConfig(level=logging.INFO)";
const WITHOUT_PATH = {
  aiohttp: `
from aiohttp import web
sio = socketio.AsyncServer(async_mode="aiohttp")
sio.on("say", print)
async def paid(request):
    await sio.emit("paid")
app = web.Application()
app.router.add_post("/paid", paid)
web.run_app(app, host="127.0.0.1", port=0)`,
  tornado: `
import asyncio, tornado.web
async def main():
    sio = socketio.AsyncServer(async_mode="tornado")
    sio.on("say", print)
    tornado.web.Application([]).listen(0, "127.0.0.1")
    await asyncio.Event().wait()
asyncio.run(main())`,
};

const TRACE = `import os, sys\nsys.traces = getattr(sys, "traces", 0) + 1`;
const TRACERS = {
  "hides ours": TRACE,
  "imports ours": `${TRACE}
sys.path.remove(os.path.dirname(__file__))
own = sys.modules.pop("sitecustomize")
try:
    import sitecustomize
except ImportError:
    sys.modules["sitecustomize"] = own`,
};

/** Starts a standby whose active worker responds with `response`. */
async function startStandby(t, kind, response) {
  const active = net.createServer((socket) => socket.once("data", () => socket.end(response)).on("error", () => {}));
  t.after(() => active.close());
  await once(active.listen(0, "127.0.0.1"), "listening");
  const [cluster, node] = [new Cluster(), await scriptedNode(t)];
  t.after(() => cluster.stop());
  const worker = await startKeyed(cluster, kind, [node]);
  const link = await node.link({ placement: "single" }, ["lease", 600_000, false, null]);
  const address = { url: `http://127.0.0.1:${active.address().port}`, machine: hostname() };
  link.ws.on("message", (message) => {
    for (const [kind, , , ask] of [JSON.parse(message)].flat().filter(Array.isArray))
      if (kind === "server_emit") link.send(["answer", ask, [address], 0], ["answered", ask, true]);
  });
  await link.take("server_emit");
  return () => within("a response", fetch(`${worker.url}/page`, { method: "POST" }), () => worker.output);
}

describe("a Python process", { concurrency: 4 }, () => {
  for (const KIND of ["asgi", "mounted", "wsgi"]) {
    for (const FACTORY of ["", "1"]) {
      test(`serves in each test of a suite: ${KIND}, ${FACTORY ? "a new" : "the same"} application`, async (t) => {
        const node = await scriptedNode(t);
        const env = { KIND, FACTORY, FLOTILLA_URL: node.workersUrl, PYTHONPATH: path("python") };
        const file = path("test/apps/server_for_each_test.py");
        const suite = new Process(path(".venv/bin/python"), [file], env, { stdio: "pipe" });
        t.after(() => suite.stop("SIGKILL"));
        for (const round of [0, 1, 2]) {
          const link = await node.link({}, ["connect", 1, 1, "s1", "/", 0, {}, CONNECTION, [], {}]);
          await link.take("accept");
          link.send(["connected", 1], ["event", 1, ["name"], 0, 1]);
          assert.deepEqual((await link.take("ack"))[2], [FACTORY ? round : "shared"]);
          suite.child.stdin.write("\n");
        }
        assert.equal(await within("the end", suite.ended, () => suite.output), 0, suite.output);
      });
    }
  }

  for (const [tracer, isFirst, module] of [
    ["hides ours", false, "flask_socketio"],
    ["hides ours", false, "flotilla_socketio"],
    ["imports ours", true, "socketio"],
  ]) {
    test(`${module} is replaced beside a tracer whose sitecustomize ${tracer}`, async (t) => {
      const cluster = new Cluster();
      t.after(() => cluster.stop());
      writeFileSync(join(cluster.directory, "sitecustomize.py"), TRACERS[tracer]);
      const trace = ["sh", "-c", `PYTHONPATH=${cluster.directory}:$PYTHONPATH exec "$@"`, "sh"];
      const ours = ["python", "-m", "flotilla_socketio"];
      // Libraries do this when they install an import hook.
      const clear = "import sys; sys.path_importer_cache.clear()";
      const code = `${clear}; import ${module}, socketio; print(socketio.Server.__module__, sys.traces)`;
      const app = launch(t, [...(isFirst ? [...trace, ...ours] : [...ours, ...trace]), "python", "-c", code]);
      await within("the end", app.ended);
      assert.equal(app.output, "flotilla_socketio.threaded_server 1\n");
    });
  }

  for (const [name, code] of Object.entries(WITHOUT_PATH)) {
    test(`${name} without Socket.IO's path takes no clients`, async (t) => {
      const env = { FLOTILLA_URL: (await scriptedNode(t)).workersUrl };
      const app = launch(t, ["python", "-c", `${SHOWS_INFO}\nimport flotilla_socketio as socketio${code}`], env);
      await app.says(/^INFO:.*accepts no connections for Socket.IO/m);
    });
  }

  for (const kind of ["fastapi", "threads"]) {
    test(`${kind}: a worker says why it cannot pass clients on to its node`, async (t) => {
      const [cluster, node] = [new Cluster(), await scriptedNode(t)];
      t.after(() => cluster.stop());
      // The local port of a connection refuses all dials, and no other process can get it.
      const holder = net.connect(new URL(node.workersUrl).port, "127.0.0.1").on("error", () => {});
      t.after(() => holder.destroy());
      await once(holder, "connect");
      const port = holder.localPort;
      const worker = await startKeyed(cluster, kind, [node]);
      await (await node.link({ port })).take("done");
      const response = await within("a response", fetch(`${worker.url}/live/socket.io/?EIO=4&transport=polling`));
      assert.equal(response.status, 503);
      await worker.until("the cause", () => /cannot be reached.*FLOTILLA_CLIENT_URL/.test(worker.output));
    });

    test(`${kind}: a standby passes on a response with a repeated Transfer-Encoding`, async (t) => {
      const head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\ntransfer-encoding: chunked\r\n\r\n";
      const post = await startStandby(t, kind, `HTTP/1.1 100 Continue\r\n\r\n${head}4\r\nahoy\r\n0\r\n\r\n`);
      const response = await post();
      assert.deepEqual([response.status, await response.text()], [200, "ahoy"]);
    });
  }
});
