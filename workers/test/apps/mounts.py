"""Mounts Socket.IO in many ways, one after the other, behind an outer login. A line of input begins the next way."""

import asyncio
import sys

import uvicorn
from aiohttp import web
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.routing import Mount

import flotilla_socketio as socketio


@web.middleware
async def aiohttp_login(request, handler):
    if request.cookies.get("login"):
        return await handler(request)
    response = web.StreamResponse(status=401)
    await response.prepare(request)
    await response.write_eof(b"log in")
    return response


async def serve_aiohttp(way, sio):
    app, middle, inner = web.Application(middlewares=[aiohttp_login]), web.Application(), web.Application()
    sio.attach(inner)
    middle.add_subapp("/live", inner)
    app.add_domain("chat.example", middle) if way == "aiohttp domain" else app.add_subapp("/v1", middle)
    await web.AppRunner(app).setup()
    await sio.start()
    await asyncio.to_thread(input)


class Login:
    def __init__(self, attribute, inner):
        self.attribute = attribute
        setattr(self, attribute, inner)

    async def __call__(self, scope, receive, send):
        if scope["type"] == "lifespan" or b"cookie" in dict(scope["headers"]):
            return await getattr(self, self.attribute)(scope, receive, send)
        if scope["type"] == "websocket":
            return await send({"type": "websocket.close"})
        return await Response(status_code=401)(scope, receive, send)


async def serve_asgi(way, sio):
    inner = Starlette(routes=[Mount("/socket.io", socketio.ASGIApp(sio, socketio_path=""))])
    routes = [Mount("/elsewhere" if way == "unknown path" else "/live", inner)]
    app = Login("app" if way == "nested mounts" else "inner", Starlette(routes=routes))
    server = uvicorn.Server(uvicorn.Config(app, port=0, log_level="error"))
    serving = asyncio.create_task(server.serve())
    while not server.started:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    await sio.start()
    await asyncio.to_thread(input)
    server.should_exit = True
    await serving


async def main():
    for way in sys.argv[1:]:
        is_aiohttp = way.startswith("aiohttp")
        sio = socketio.AsyncServer(async_mode="aiohttp" if is_aiohttp else "asgi", always_connect=True)
        await (serve_aiohttp if is_aiohttp else serve_asgi)(way, sio)
        await sio.shutdown()


asyncio.run(main())
