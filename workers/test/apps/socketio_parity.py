"""Reports what handlers see. WEB_SERVER is "uvicorn", "aiohttp" or "threads". The control has no FLOTILLA_URL."""

import asyncio
import contextvars
import enum
import json
import logging
import os
import socket
import types
import wsgiref.validate
from decimal import Decimal
from typing import Any

if "FLOTILLA_URL" in os.environ:
    import flotilla_socketio as socketio
else:
    import socketio

logging.basicConfig(format="%(message)s")
logging.getLogger("flotilla_socketio").setLevel(logging.INFO)
WEB_SERVER = os.environ["WEB_SERVER"]
OPTIONS = json.loads(os.environ.get("OPTIONS", "{}"))
DECIMALS = types.SimpleNamespace(dumps=json.dumps, loads=lambda text: json.loads(text, parse_float=Decimal))

if WEB_SERVER == "threads":
    sio = socketio.Server(async_mode="threading", json=DECIMALS, **OPTIONS)
else:
    sio = socketio.AsyncServer(async_mode="asgi" if WEB_SERVER == "uvicorn" else "aiohttp", json=DECIMALS, **OPTIONS)

variables = {name: contextvars.ContextVar(name, default="") for name in ("import", "start", "tenant", "user", "event")}
variables["import"].set("set")
tokens: dict[str, contextvars.Token[str]] = {}
seen_later: dict[str, dict[str, str]] = {}


class Room(str, enum.Enum):  # noqa: UP042
    ADMINS = "admins"


class Floor(int, enum.Enum):
    THIRD = 3


EQUAL_ROOMS = [
    (Room.ADMINS, "admins"),
    (Floor.THIRD, 3),
    (2.0, 2),
    (True, 1),
    (Decimal("2.50"), 2.5),
    (Decimal("0.10"), Decimal("0.1")),
    ((Room.ADMINS, 4.0), ("admins", 4)),
]


def values() -> dict[str, str]:
    return {name: variable.get() for name, variable in variables.items()}


def in_order(*calls: Any) -> Any:
    """Makes calls of the server, each given as a method and its arguments."""

    async def await_each() -> None:
        for method, *args in calls:
            await method(*args)

    if sio.is_asyncio_based():
        return sio.start_background_task(await_each)
    for method, *args in calls:
        method(*args)


@sio.event
def connect(sid: str, _environ: dict[str, Any], auth: dict[str, str] | None) -> None:
    tokens[sid] = variables["user"].set((auth or {}).get("user", ""))


@sio.event
def disconnect(sid: str, _reason: str) -> None:
    seen = values()
    variables["user"].reset(tokens.pop(sid))
    seen_later["disconnect"] = seen


@sio.on("variables")
@sio.on("variables", namespace="/other")
def show_variables(_sid: str) -> dict[str, str]:
    seen = values()
    variables["event"].set("set")
    return seen


@sio.on("ask me")
def ask_client(sid: str) -> None:
    in_order((sio.emit, "question", None, sid, None, None, "/", lambda *_: seen_later.update(callback=values())))


@sio.on("seen later")
def show_seen_later(_sid: str, name: str) -> dict[str, str] | None:
    return seen_later.get(name)


@sio.on("environ")
def show_environ(sid: str) -> list[str | None]:
    environ = sio.get_environ(sid)
    if WEB_SERVER == "threads" and environ["SERVER_SOFTWARE"] == "flotilla":
        wsgiref.validate.check_environ(environ)
    return [environ.get(key) for key in ("HTTP_COOKIE", "CONTENT_TYPE", "HTTP_CONTENT_TYPE", "PATH_INFO")]


sio.on("headers", lambda sid, keys: [sio.get_environ(sid).get(key) for key in keys])


@sio.on("equal rooms")
def use_equal_rooms(sid: str) -> None:
    calls = []
    for number, (one, other) in enumerate(EQUAL_ROOMS):
        calls += [(sio.enter_room, sid, one), (sio.emit, "inside", number, [other])]
        calls += [(sio.leave_room, sid, other), (sio.emit, "outside", number, [one])]
    in_order(*calls, (sio.emit, "end"))


@sio.on("types")
def show_types(_sid: str, *args: object) -> list[str]:
    return [type(value).__name__ for value in args]


listener = socket.create_server(("127.0.0.1", 0))
print(f"port {listener.getsockname()[1]}", flush=True)

if WEB_SERVER == "uvicorn":
    import uvicorn

    class Tenants:
        app = socketio.ASGIApp(sio)

        async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
            token = variables["tenant"].set(dict(scope.get("headers", [])).get(b"x-tenant", b"").decode())
            try:
                await self.app(scope, receive, send)
            finally:
                variables["tenant"].reset(token)

    async def main() -> None:
        variables["start"].set("set")
        await uvicorn.Server(uvicorn.Config(Tenants(), log_level="warning", lifespan="off")).serve([listener])

    asyncio.run(main())
elif WEB_SERVER == "aiohttp":
    from aiohttp import web

    @web.middleware
    async def tenants(request: web.Request, handler: Any) -> Any:
        token = variables["tenant"].set(request.headers.get("x-tenant", ""))
        try:
            return await handler(request)
        finally:
            variables["tenant"].reset(token)

    async def start(_app: web.Application) -> None:
        variables["start"].set("set")

    app = web.Application(middlewares=[tenants])
    sio.attach(app)
    app.on_startup.append(start)
    web.run_app(app, sock=listener, print=None)
else:
    from werkzeug.serving import make_server

    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    make_server("127.0.0.1", 0, socketio.WSGIApp(sio), threaded=True, fd=listener.fileno()).serve_forever()
