"""Like ../services.js."""

import os

import flotilla_socketio as socketio

channel = os.environ.get("CHANNEL")
manager = socketio.AsyncRedisManager(os.environ["REDIS"], channel=channel) if channel else None
sio = socketio.AsyncServer(async_mode="asgi", client_manager=manager)


def add_handlers():
    sio.on("connect", lambda _sid, _environ, auth: (auth or {}).get("password") == "secret")
    sio.on("who", lambda _sid: os.environ["FLOTILLA_PROGRAM"])


async def page(scope, _receive, send):
    if scope["path"] == "/emit":
        await sio.emit("news")
    else:
        add_handlers()
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body"})


if os.environ.get("HAS_HANDLERS"):
    add_handlers()
app = socketio.ASGIApp(sio, page, on_startup=lambda: None)
