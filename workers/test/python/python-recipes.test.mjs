// Common set-ups of Python applications work as with python-socketio.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { path, startCluster, untilWorkers, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";

const ASGI_WITH_COOKIE = `
import fastapi, flotilla_socketio as socketio, uvicorn
sio, app = socketio.AsyncServer(async_mode="asgi"), fastapi.FastAPI()
sio.on("say", print)
app.mount("/", socketio.ASGIApp(sio))
@app.middleware("http")
async def welcome(request, call_next):
    response = await call_next(request)
    response.set_cookie("guest", "1")
    print("the response has ended")
    return response
uvicorn.run(app, port=0)`;

const AIOHTTP_WITH_COOKIE = `
import flotilla_socketio as socketio
from aiohttp import web
@web.middleware
async def welcome(request, handler):
    response = await handler(request)
    response.set_cookie("guest", "1")
    print("the response has ended")
    return response
sio, app = socketio.AsyncServer(async_mode="aiohttp"), web.Application(middlewares=[welcome])
sio.on("say", print)
sio.attach(app)
web.run_app(app, host="127.0.0.1", port=0)`;

for (const [name, program] of Object.entries({ ASGI: ASGI_WITH_COOKIE, aiohttp: AIOHTTP_WITH_COOKIE })) {
  test(`middleware of ${name} runs to its end, and its cookies reach the client`, async (t) => {
    const cluster = await startCluster(t, 1);
    const app = launch(t, ["python", "-c", program], {}, cluster);
    await app.says(/becomes a worker/);
    const response = await fetch(`${cluster.nodes[0].url}/socket.io/?EIO=4&transport=polling`);
    assert.match(response.headers.get("set-cookie"), /^guest=1;/);
    await app.says(/the response has ended/);
  });
}

const FLASK = `
import flask
from flotilla_socketio.flask import SocketIO
app = flask.Flask(__name__)
sio = SocketIO(app, async_mode="threading")
sio.on_event("say", print)
if __name__ == "__main__":
    sio.run(app, port=0, use_reloader=True, allow_unsafe_werkzeug=True)`;

test("a refused worker ends its reloader with one error, and other processes keep their exit code", async (t) => {
  const cluster = await startCluster(t, 1);
  const file = join(cluster.directory, "shop.py");
  writeFileSync(file, FLASK);
  const refused = { FLOTILLA_KEY: "a-key-that-no-node-has", PYTHONPATH: `${path("python")}:${cluster.directory}` };
  const start = (code) => ["python", "-c", `import shop, sys, time; ${code}; shop.sio.server.start(); time.sleep(600)`];
  const asDjango = start(`sys.modules["django.utils.autoreload"] = sys`);
  for (const [command, env, code] of [
    [["python", file], {}, 1],
    [asDjango, { RUN_MAIN: "true" }, 1],
    [asDjango, {}, 3],
    [start("pass"), { RUN_MAIN: "true" }, 3],
    ["gunicorn --no-control-socket --threads 2 -b 127.0.0.1:0 shop:app", { WERKZEUG_RUN_MAIN: "true" }, 3],
  ]) {
    const app = launch(t, command, { ...refused, ...env }, cluster);
    assert.equal(await within("the end", app.ended, () => app.output), code, app.output);
    assert.equal(app.output.match(/refused the key/g).length, 1, app.output);
  }
});

const THREAD_LOCAL = `
import itertools, sys
if sys.argv[1] == "gevent":
    from gevent import monkey
    monkey.patch_all()
import threading, time, flotilla_socketio
sio, local, order = flotilla_socketio.Server(async_mode=sys.argv[1]), threading.local(), itertools.count()
@sio.event
def connect(sid, environ):
    local.is_used = True
@sio.event
def look(sid):
    was_used, local.is_used = hasattr(local, "is_used"), True
    return [next(order), was_used]
sio.start()
time.sleep(600)`;

for (const mode of ["threading", "gevent"]) {
  test(`with ${mode}, the events of a burst start in order, each with empty thread-local state`, async (t) => {
    const cluster = await startCluster(t, 1);
    await launch(t, ["python", "-c", THREAD_LOCAL, mode], {}, cluster).says(/becomes a worker/);
    const client = await connect(t, cluster.nodes[0].url);
    const numbers = [...Array(300).keys()];
    assert.deepEqual(
      await Promise.all(numbers.map(() => ask(client, "look"))),
      numbers.map((number) => [number, false]),
    );
  });
}

const REFERENCE = ["getting-started/python", "reference/socketio-compatibility"]
  .map((page) => readFileSync(path(`../docs/${page}.md`), "utf8"))
  .join("");

const SHOP = `
import logging
from flask import Flask, request, url_for
from flotilla_socketio.flask import SocketIO
app = Flask(__name__)
sio = SocketIO(app, async_mode="threading")
class Reporter(logging.Handler):
    def emit(self, record):
        print(f"reported {record.exc_info[1]}")
logging.getLogger("${/as errors to the logger `(.*?)`/.exec(REFERENCE)[1]}").addHandler(Reporter(logging.ERROR))
@sio.event
def connect(auth):
    if auth.get("fails"):
        raise ValueError("connect")
    if auth.get("hasPrefix"):
        ${/set `(request.environ.*?)` in `connect`/.exec(REFERENCE)[1]}
@sio.event
def order():
    raise ValueError("order")
@sio.event
def disconnect(reason):
    raise ValueError("disconnect")
sio.on_event("link", lambda: url_for("static", filename="a.pdf"))`;

test("Flask below gunicorn's prefix", async (t) => {
  const cluster = await startCluster(t, 1);
  const [{ url }] = cluster.nodes;
  writeFileSync(join(cluster.directory, "shop.py"), SHOP);
  const env = { SCRIPT_NAME: "/shop", PYTHONPATH: `${path("python")}:${cluster.directory}` };
  const app = launch(t, "gunicorn --no-control-socket --threads 2 -b 127.0.0.1:0 shop:app", env, cluster);
  await untilWorkers(cluster.nodes, 1);

  await t.test("the manual's logger gets each exception of a handler once", async (t) => {
    await assert.rejects(connect(t, url, { auth: { fails: true } }));
    const client = await connect(t, url, { auth: { fails: false } });
    client.emit("order");
    await app.says(/reported order/);
    client.close();
    await app.says(/reported disconnect/);
    assert.deepEqual(app.output.match(/(?<=reported )[a-z]+/g), ["connect", "order", "disconnect"]);
  });

  await t.test("url_for has the prefix only with the manual's line", async (t) => {
    const link = async (hasPrefix) => ask(await connect(t, url, { auth: { hasPrefix } }), "link");
    assert.deepEqual([await link(false), await link(true)], ["/static/a.pdf", "/shop/static/a.pdf"]);
  });
});
