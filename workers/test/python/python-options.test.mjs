// A Python server gets the settings for its path and its parser, or it exits. It shares no cluster with another program.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { get } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { describe, test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { startCluster, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const PRELUDE = `
import flotilla_socketio as socketio
def create(kind, async_mode, **options):
    sio = kind(async_mode=async_mode, **options)
    sio.on("address", lambda sid: sio.get_environ(sid)["REMOTE_ADDR"])
    sio.on("size", lambda sid, data: len(data))
    return sio
`;

/** Each program serves `/live/socket.io`, with these options. */
const PROGRAMS = {
  "a mount of Starlette": (options) => `
import uvicorn
from starlette.applications import Starlette
from starlette.routing import Mount
sio = create(socketio.AsyncServer, "asgi", ${options})
class Limit:
    # The middleware of Reflex holds the engine, too.
    def __init__(self, app, eio):
        self.app, self.eio = app, eio
    async def __call__(self, scope, receive, send):
        await self.app(scope, receive, send)
app = Limit(socketio.ASGIApp(sio, socketio_path=""), sio.eio)
uvicorn.run(Starlette(routes=[Mount("/live/socket.io", app)]), port=0, proxy_headers=False)`,
  "a mount of Flask": (options) => `
import flask
from flotilla_socketio.flask import SocketIO
from werkzeug.middleware.dispatcher import DispatcherMiddleware
from werkzeug.serving import make_server
app = flask.Flask("app")
SocketIO(app, async_mode="threading", ${options}).on_event("address", lambda: flask.request.remote_addr)
make_server("127.0.0.1", 0, DispatcherMiddleware(flask.Flask("outer"), {"/live": app}), threaded=True).serve_forever()`,
  "Flask in a mount of Starlette": (options) => `
import flask, uvicorn
from flotilla_socketio.flask import SocketIO
from starlette.applications import Starlette
from starlette.middleware.wsgi import WSGIMiddleware
from starlette.routing import Mount
app = flask.Flask("app")
SocketIO(app, async_mode="threading", ${options}).on_event("address", lambda: flask.request.remote_addr)
uvicorn.run(Starlette(routes=[Mount("/live", WSGIMiddleware(app))]), port=0, proxy_headers=False)`,
  "a prefix of aiohttp": (options) => `
from aiohttp import web
outer, inner = web.Application(), web.Application()
create(socketio.AsyncServer, "aiohttp", ${options}).attach(inner)
outer.add_subapp("/live", inner)
web.run_app(outer, host="127.0.0.1", port=0)`,
  Sanic: (options) => `
import sanic, socket
app = sanic.Sanic("app")
create(socketio.AsyncServer, "sanic", ${options}).attach(app, "live/socket.io")
app.run(sock=socket.create_server(("127.0.0.1", 0)), single_process=True, motd=False)`,
  Tornado: (options) => `
import asyncio, tornado.web
async def main():
    handler = socketio.get_tornado_handler(create(socketio.AsyncServer, "tornado", ${options}))
    tornado.web.Application([(r"/live/socket.io/", handler)]).listen(0, "127.0.0.1")
    await asyncio.Event().wait()
asyncio.run(main())`,
};
const [ASGI, FLASK] = Object.values(PROGRAMS);
const OPTIONS = `max_http_buffer_size=5e6, cors_allowed_origins=["https://app.example"], ping_interval=5`;
const BLOCK = 'engine.path = "/live/socket.io"';

async function start(t, program) {
  const node = await scriptedNode(t);
  return [launch(t, ["python", "-c", PRELUDE + program], { FLOTILLA_URL: node.workersUrl }), node];
}

const exitOf = (app) => within("the exit", app.ended, () => app.output);

describe("a Python server", { concurrency: 2 }, () => {
  for (const [name, program] of Object.entries(PROGRAMS)) {
    test(`exits with the setting for its path, and none for its options: ${name}`, async (t) => {
      const [app, node] = await start(t, program(OPTIONS));
      await node.offerSettings();
      assert.equal(await exitOf(app), 3);
      assert.ok(app.output.includes(`restart them:\n\n${BLOCK}\n`), app.output);
    });
  }

  for (const [name, program] of Object.entries({ asyncio: ASGI, threads: FLASK })) {
    test(`gives a trial the same block before and after its restart, without a warning: ${name}`, async (t) => {
      const [app, node] = await start(t, program(OPTIONS));
      const first = await node.offerSettings({ trial: true });
      assert.deepEqual(await first.take("options"), ["options", BLOCK]);
      first.ws.close(1013);
      const second = await node.offerSettings({ trial: true, path: "/live/socket.io" });
      assert.deepEqual([second.hello.checks_settings, await second.take("options")], [true, ["options", BLOCK]]);
      second.welcome();
      await app.says(/linked to the node/);
      assert.doesNotMatch(app.output, /no link|settings/);
    });
  }

  test("accepts a written path, and a parser of the nodes if it has no serializer", async (t) => {
    const [app, node] = await start(t, ASGI(OPTIONS));
    const settings = { "socketio.parser": "msgpack" };
    const link = await node.offerSettings({ settings, written: ["engine.path", "socketio.parser"] });
    assert.deepEqual(await link.take("options"), ["options", ""]);
    link.welcome();
    await app.says(/linked to the node/);
    assert.doesNotMatch(app.output, /need these settings/);
  });

  for (const trial of [false, true]) {
    test(`exits if a written parser differs from its serializer (trial: ${trial})`, async (t) => {
      const [app, node] = await start(t, ASGI('serializer="default"'));
      const settings = { "socketio.parser": "msgpack" };
      await node.offerSettings({ trial, settings, written: ["engine.path", "socketio.parser"] });
      assert.equal(await exitOf(app), 3);
      assert.match(app.output, /restart them:\n\nsocketio.parser = "default"\n\n/);
    });
  }

  test("only warns once a node has welcomed it, and asks no later node", async (t) => {
    const [app, node] = await start(t, ASGI(OPTIONS));
    const first = await node.link();
    await app.says(/linked to the node/);
    assert.ok(app.output.includes(`need these settings on the nodes:\n${BLOCK}\n`), app.output);
    first.ws.close(1013);
    const { hello } = await node.link();
    assert.deepEqual([hello.checks_settings, hello.reconnects], [undefined, true]);
  });

  test("serves with the printed settings, and refuses a second program", async (t) => {
    const settings = Object.fromEntries(BLOCK.split("\n").map((line) => line.split(" = ")));
    const cluster = await startCluster(t, 1, settings);
    const run = (name) => {
      writeFileSync(join(cluster.directory, name), PRELUDE + ASGI(OPTIONS));
      return launch(t, ["python", join(cluster.directory, name)], { FLOTILLA_PROGRAM: undefined }, cluster);
    };
    const chat = run("chat.py");
    await chat.says(/linked to the node/);
    const client = await connect(t, cluster.nodes[0].url, { path: "/live/socket.io" });
    assert.equal(await ask(client, "size", "x".repeat(2e6)), 2e6);
    assert.doesNotMatch(chat.output, /settings/);

    const admin = run("admin.py");
    assert.equal(await exitOf(admin), 3);
    assert.match(admin.output, /has workers of "chat".*its own cluster.*FLOTILLA_PROGRAM/);
  });

  test("gives a client at its own port that client's address", async (t) => {
    const cluster = await startCluster(t, 1);
    for (const [name, program] of Object.entries(PROGRAMS)) {
      const app = launch(t, ["python", "-c", PRELUDE + program("")], {}, cluster);
      await app.says(/linked to the node/);
      const source = { localAddress: "127.0.0.7" };
      const url = await app.url();
      const headers = { "x-forwarded-for": "10.9.9.9" };
      const polling = `${url}/live/socket.io/?EIO=4&transport=polling`;
      const open = await new Promise((resolve) => get(polling, { ...source, headers }, resolve)).then(text);
      const session = `${polling}&sid=${JSON.parse(open.slice(1)).sid}`;
      const exchange = async (body) => {
        await (await fetch(session, { method: "POST", body })).text();
        return (await fetch(session)).text();
      };
      await within("the namespace", exchange("40"));
      assert.equal(await within("the ack", exchange('421["address"]')), '431["127.0.0.7"]', name);
      await app.stop("SIGTERM");
    }
  });
});
