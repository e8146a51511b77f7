// A Python process exits if it serves two Socket.IO servers with different handlers, and only then.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { within } from "../lib/cluster.mjs";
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

/** Both `connect` handlers have the same name. */
const SERVERS = `
import flotilla_socketio as socketio
from flotilla_socketio import ASGIApp, WSGIApp
def create(has_login, kind=socketio.AsyncServer, async_mode="asgi"):
    sio = kind(async_mode=async_mode)
    sio.on("connect", (lambda sid, environ, auth: auth == {"token": "secret"}) if has_login else lambda *_: True)
    return sio
def guarded(token, label=""):
    sio = socketio.AsyncServer(async_mode="asgi")
    sio.on("connect", lambda sid, environ, auth: print(label) or not token or auth == {"token": token})
    return sio
def threaded(has_login):
    return create(has_login, socketio.Server, "threading")
def from_factory(token):
    sio = socketio.Server(async_mode="threading")
    sio.on("connect", lambda sid, environ, auth: token is None or auth == {"token": token})
    return WSGIApp(sio)
def mounted(**servers):
    from starlette.applications import Starlette
    from starlette.routing import Mount
    return Starlette(routes=[Mount(f"/{path}", ASGIApp(sio, socketio_path="")) for path, sio in servers.items()])
def serve(app, is_wsgi=False):
    if is_wsgi or isinstance(app, WSGIApp):
        from werkzeug.serving import make_server
        web_server = make_server("127.0.0.1", 0, app)
        print("Werkzeug running", flush=True)
        web_server.serve_forever()
    import uvicorn
    uvicorn.run(app, port=0)
`;

const NESTED_WSGI = `WSGIApp(threaded(True), WSGIApp(threaded(False), socketio_path="status"))`;

const REFUSED = {
  "nested in ASGI": `serve(ASGIApp(create(True), ASGIApp(create(False), socketio_path="status")))`,
  "nested, and only the outer one gets the lifespan": `
serve(ASGIApp(create(False), ASGIApp(create(True), socketio_path="members"), on_startup=print))`,
  "mounted side by side": `serve(mounted(members=create(True), status=create(False)))`,
  "only one has a decorator as its login": `
import functools
def login(handler):
    return functools.wraps(handler)(lambda sid, environ, auth: bool(auth) and handler())
members = create(False)
members.on("connect", login(members.handlers["/"]["connect"]))
serve(mounted(members=members, status=create(False)))`,
  "only one gets a token from their factory": `serve(mounted(members=guarded("secret"), status=guarded(None)))`,
  "nested in WSGI": `serve(${NESTED_WSGI})`,
  "side by side in WSGI, from one factory": `
from werkzeug.middleware.dispatcher import DispatcherMiddleware
serve(DispatcherMiddleware(from_factory("secret"), {"/public": from_factory(None)}), is_wsgi=True)`,
  "behind a routing function for WSGI": `
members, public = from_factory("secret"), from_factory(None)
def route(environ, start_response):
    return (public if environ.get("HTTP_HOST") == "public" else members)(environ, start_response)
serve(route, is_wsgi=True)`,
  "behind a routing function for ASGI": `
members, public = ASGIApp(create(True)), ASGIApp(create(False))
async def route(scope, receive, send):
    await (members if scope.get("path", "").startswith("/socket.io") else public)(scope, receive, send)
serve(route)`,
  "the second one only emits": `
members, public = threaded(True), threaded(False)
public.start()
members.emit("secret")`,
  "nested in WSGI, under wsgiref": `
from wsgiref.simple_server import make_server
make_server("127.0.0.1", 0, ${NESTED_WSGI}).serve_forever()`,
  "nested in WSGI, and started before the web server": `
app = ${NESTED_WSGI}
app.engineio_app.start()
serve(app)`,
  "nested in WSGI, at the first request": `
app = ${NESTED_WSGI}
app.engineio_app.start()
app({"PATH_INFO": "/"}, lambda *_: None)`,
  "nested in WSGI, at the first request after the start of the inner one": `
app = ${NESTED_WSGI}
app.wsgi_app.engineio_app.start()
app({"PATH_INFO": "/"}, lambda *_: None)`,
};

const ACCEPTED = {
  "one server at two paths": `
unused, sio = socketio.AsyncServer(async_mode="asgi"), create(True)
serve(ASGIApp(sio, ASGIApp(sio, socketio_path="old")))`,
  "two servers with the same handlers": `serve(ASGIApp(create(True), ASGIApp(create(True), socketio_path="old")))`,
  "two servers that differ in a label": `serve(mounted(new=guarded("secret", "new"), old=guarded("secret", "old")))`,
  "two copies that each name their own server": `
sio, legacy = create(True), create(True)
sio.on("say", lambda sid: sio.emit("said"))
legacy.on("say", lambda sid: legacy.emit("said"))
serve(mounted(new=sio, old=legacy))`,
  "a second server that nobody serves": `
app = ASGIApp(create(True))
unused = ASGIApp(create(False), app, socketio_path="debug")
serve(app)`,
  "a second WSGIApp that nobody serves": `
debug, sio = threaded(False), threaded(True)
unused = WSGIApp(sio, WSGIApp(debug, socketio_path="debug"))
serve(WSGIApp(sio))`,
  "a later WSGI server from the same factory that nobody serves": `
app, unused = from_factory("secret"), from_factory(None)
serve(app)`,
  "a second server whose path is hidden": `serve(ASGIApp(create(True), ASGIApp(create(False)), on_startup=print))`,
  "a second server without handlers": `
serve(mounted(members=create(True), unused=socketio.AsyncServer(async_mode="asgi")))`,
};

async function start(t, code) {
  const node = await scriptedNode(t);
  return [launch(t, ["python", "-c", SERVERS + code], { FLOTILLA_URL: node.workersUrl }), node];
}

async function assertLogin(node) {
  const connect = (number, token) => ["connect", number, number, `s${number}`, "/", 0, { token }, CONNECTION, [], {}];
  const link = await node.link({}, connect(1, "wrong"), connect(2, "secret"));
  assert.equal((await link.take("accept"))[1], 2);
}

describe("a Python process", { concurrency: 2 }, () => {
  for (const [name, code] of Object.entries(REFUSED)) {
    test(`exits with two different servers: ${name}`, async (t) => {
      const [app] = await start(t, code);
      assert.equal(await within("the exit", app.ended, () => app.output), 3);
      assert.match(app.output, /two Socket.IO servers with different handlers/);
    });
  }

  for (const [name, code] of Object.entries(ACCEPTED)) {
    test(`checks its clients with ${name}`, async (t) => {
      const [app, node] = await start(t, code);
      await app.says(/(Uvicorn|Werkzeug) running/);
      await assertLogin(node);
      assert.doesNotMatch(app.output, /different handlers/);
    });
  }

  test("checks its clients if a function names a second WSGIApp, and never calls it", async (t) => {
    const code = `
from werkzeug.serving import make_server
DEBUG, app = False, WSGIApp(threaded(True))
debug_app = WSGIApp(threaded(False), app, socketio_path="debug")
def application(environ, start_response):
    return (debug_app if DEBUG else app)(environ, start_response)
app.engineio_app.start()
web_server = make_server("127.0.0.1", 0, application)
web_server.service_actions = lambda: print("Werkzeug running", flush=True)
web_server.serve_forever()`;
    const [app, node] = await start(t, code);
    await app.says(/exits at its first request[^]*Werkzeug running/);
    await assertLogin(node);
  });

  test("exits if a handshake reaches a second server in a way that no object shows", async (t) => {
    const code = `
members, public = ASGIApp(create(True)), ASGIApp(create(False))
async def route(scope, receive, send):
    await globals()["public" if scope["type"] == "lifespan" else "members"](scope, receive, send)
serve(route)`;
    const [app, node] = await start(t, code);
    await node.link({}, ["connect", 1, 1, "s1", "/", 0, {}, CONNECTION, [], {}]);
    assert.equal(await within("the exit", app.ended, () => app.output), 3);
    assert.match(app.output, /two Socket.IO servers with different handlers/);
  });

  test("only warns if it starts before a web server has one of its WSGIApps", async (t) => {
    const [app, node] = await start(t, `app = ${NESTED_WSGI}\napp.engineio_app.start()\napp.engineio_app.sleep(600)`);
    await app.says(/different handlers.*exits at its first request/);
    await node.link({});
  });
});
