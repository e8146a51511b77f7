"""Refuses a client in the check that its header `x-refuse` names, from the worker `x-from` on. Prints each step."""

import asyncio
import os
import socket

import flotilla_socketio

flotilla_socketio.install()

import socketio  # noqa: E402
from aiohttp import web  # noqa: E402

GENERATION = int(os.environ["GENERATION"])
sio = socketio.AsyncServer(
    async_mode="aiohttp",
    namespaces=["/"],
    always_connect="ALWAYS_CONNECT" in os.environ,
    cors_allowed_origins=["http://page.test", f"http://refused-from-{GENERATION + 1}.test"],
)


def note(step, headers):
    print(headers.get("x-client"), GENERATION, step, flush=True)


def refuses(check, headers):
    note(check, headers)
    return headers.get("x-refuse") == check and int(headers["x-from"]) <= GENERATION


def headers_of(environ):
    return {f"x-{name}": environ.get(f"HTTP_X_{name.upper()}") for name in ("client", "refuse", "from")}


@web.middleware
async def guard(request, handler):
    await asyncio.sleep(0.05)
    if refuses("HTTP middleware", request.headers):
        raise web.HTTPForbidden
    return await handler(request)


class Guarded(socketio.AsyncNamespace):
    async def on_connect(self, sid, environ, auth):
        await asyncio.sleep(0.05)
        return not refuses("connect", headers_of(environ))

    async def on_disconnect(self, sid, reason):
        note("disconnect", headers_of(sio.get_environ(sid, self.namespace)))

    async def on_probe(self, sid):
        note("handler", headers_of(sio.get_environ(sid, self.namespace)))
        return GENERATION


for name in ("/optional", "/required"):
    sio.register_namespace(Guarded(name))
app = web.Application(middlewares=[guard])
sio.attach(app)
listener = socket.create_server(("127.0.0.1", 0))
print("port", listener.getsockname()[1], flush=True)
web.run_app(app, sock=listener, print=None)
