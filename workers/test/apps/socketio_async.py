"""An application of python-socketio for asyncio. WEB_SERVER is "fastapi" or "aiohttp"."""

import asyncio
import errno
import json
import logging
import os
import socket

import flotilla_socketio as socketio

logging.basicConfig(format="%(message)s")
logging.getLogger("flotilla_socketio").setLevel(logging.INFO)
WEB_SERVER = os.environ["WEB_SERVER"]
OPTIONS = json.loads(os.environ.get("OPTIONS", "{}"))

sio = socketio.AsyncServer(async_mode="asgi" if WEB_SERVER == "fastapi" else "aiohttp", **OPTIONS)
proceed = asyncio.Event()


@sio.event
async def connect(sid, environ, auth):
    auth = auth or {}
    if auth.get("banned") or auth.get("token") == os.environ.get("EXPIRED_TOKEN", ""):
        raise socketio.exceptions.ConnectionRefusedError("banned", {"days": 3})
    if auth.get("database") == "down":
        raise ConnectionRefusedError(errno.ECONNREFUSED, "the database is down")
    if auth.get("database") == "misused":
        raise KeyError("user")
    session = {"count": 0, "guest": True, "lock": asyncio.Lock(), "query": environ["QUERY_STRING"]}
    await sio.save_session(sid, session | ({"team": auth["team"]} if "team" in auth else {}))
    await sio.enter_room(sid, "lobby")
    await sio.emit("hello", to="lobby", skip_sid=None if auth.get("greet") else sid)


@sio.event
async def disconnect(sid, reason="no reason"):
    await sio.emit("left", reason)


@sio.event
async def enter(sid):
    await sio.enter_room(sid, "all")
    return os.getpid()


@sio.event
async def count(sid, number):
    room = f"{sid}/{number}"
    async with sio.session(sid) as session:
        session["count"] += 1
    await sio.emit("own", number, to=sid)
    if os.environ.get("WITHOUT_JOINS"):
        await sio.emit("room", number, to=sid)
    else:
        await sio.enter_room(sid, room)
        await sio.emit("room", number, to=room)
        await sio.leave_room(sid, room)
        await sio.emit("stray", number, to=room)
    await sio.emit("all", (sid, number), to="all")
    return session["count"], os.getpid()


@sio.on("echo")
@sio.on("echo", namespace="/other")
def echo(_sid, value):
    return value


@sio.on("call")
async def call(_sid, method, args, options):
    try:
        result = getattr(sio, method)(*args, **options)
        return await result if asyncio.iscoroutine(result) else result
    except (TypeError, ValueError, socketio.ConfigurationError) as error:
        return repr(error)


@sio.on("session")
async def show_session(sid):
    session = await sio.get_session(sid)
    return {key: value for key, value in session.items() if key != "lock"}, "lock" in session


@sio.on("log in")
async def log_in(sid, values, filter_then=None):
    session = await sio.get_session(sid)
    session.pop("guest", None)
    session.update(values)
    if filter_then:
        await sio.emit("selected", session=filter_then)


@sio.on("log out")
async def log_out(sid, key):
    async with sio.session(sid) as session:
        del session[key]


@sio.on("user", namespace="/other")
def show_user(sid):
    environ = sio.get_environ(sid, "/other")
    return environ["asgi.scope"]["user"] if WEB_SERVER == "fastapi" else environ["aiohttp.request"][USER]


@sio.on("no number")
def no_number(_sid):
    return [float("nan"), "NaN"]


@sio.on("wait")
async def wait(sid):
    await sio.emit("waiting", to=sid)
    await proceed.wait()
    return os.getpid()


@sio.on("wait until the handover")
async def wait_until_handover(sid):
    await sio.emit("waiting", to=sid)
    while not sio._uplink._is_stopping:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    await asyncio.sleep(0.05)
    return os.getpid()


@sio.on("outlast the link")
async def outlast_link(sid):
    await sio.emit("waiting", to=sid)
    while sio.manager.is_connected(sid, "/"):  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    async with sio.session(sid) as session:
        await sio.emit("outlasted", session["count"])


@sio.on("proceed")
def let_proceed(_sid):
    proceed.set()


listener = socket.create_server(("127.0.0.1", 0))
print(f"port {listener.getsockname()[1]}", flush=True)

if WEB_SERVER == "fastapi":
    import fastapi
    import uvicorn

    app = fastapi.FastAPI()

    @app.middleware("http")
    async def authenticate(request, call_next):
        if request.query_params.get("user") == "mallory":
            return fastapi.Response(status_code=401)
        if request.query_params.get("database") == "down":
            return fastapi.Response(status_code=503)
        request.scope["user"] = request.query_params.get("user")
        return await call_next(request)

    # A mounted application gets no lifespan events.
    app.mount("/live", socketio.ASGIApp(sio, socketio_path="/live/socket.io"))

    @app.get("/proceed")
    async def proceed_by_request():
        proceed.set()
        await sio.emit("from a request")

    uvicorn.Server(uvicorn.Config(app, log_level="warning")).run([listener])
else:
    from aiohttp import web

    async def proceed_by_request(_request):
        proceed.set()
        await sio.emit("from a request")
        return web.Response()

    @web.middleware
    async def authenticate(request, handler):
        if request.query.get("user") == "mallory":
            raise web.HTTPUnauthorized
        request[USER] = request.query.get("user")
        return await handler(request)

    USER = web.RequestKey("user")
    app = web.Application(middlewares=[authenticate])
    app.router.add_get("/proceed", proceed_by_request)
    sio.attach(app, socketio_path="/live/socket.io")
    web.run_app(app, sock=listener, print=None)
