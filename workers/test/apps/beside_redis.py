"""An application with a Redis manager. KIND is "asyncio" or "flask". It is an old server without FLOTILLA_URL."""

import asyncio
import os
from collections.abc import Callable
from typing import Any

if os.environ.get("FLOTILLA_URL"):
    import flotilla_socketio

    flotilla_socketio.install()

import socketio

REDIS, JOB = os.environ.get("REDIS"), os.environ.get("JOB")


def calls(sio: Any) -> dict[str, Callable[..., Any]]:
    return {
        "say": lambda room, *args: sio.emit("said", args, to=room),
        "others": lambda sid, text: sio.emit("said", text, skip_sid=sid),
        "join": sio.enter_room,
        "leave": sio.leave_room,
        "empty": sio.close_room,
        "ban": sio.disconnect,
        "poll": lambda sid: sio.call("poll", to=sid),
        "filter": lambda: sio.emit("said", "for team 7", session={"team": 7}),
    }


async def run_asyncio() -> None:
    from aiohttp import web

    if os.environ.get("WRITE_ONLY"):
        return await socketio.AsyncRedisManager(REDIS, write_only=True).emit("said", "job", to="hall", namespace=JOB)
    sio = socketio.AsyncServer(client_manager=REDIS and socketio.AsyncRedisManager(REDIS), async_mode="aiohttp")
    if JOB:
        return await sio.emit("said", "job", to="hall", namespace=JOB)

    @sio.event
    async def connect(sid: str, _environ: object) -> None:
        await sio.enter_room(sid, "hall")

    @sio.on("*")
    async def call(name: str, sid: str, *args: object) -> object:
        if name == "pid":
            return os.getpid()
        return [*map(str, sio.rooms(sid))] if name == "rooms" else await calls(sio)[name](*args)

    sio.attach(app := web.Application())
    await (runner := web.AppRunner(app)).setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    print("port", runner.addresses[0][1], flush=True)
    await asyncio.Event().wait()


def run_flask() -> None:
    from flask import Flask
    from flask_socketio import SocketIO, join_room, rooms
    from werkzeug.serving import make_server

    if JOB:
        return SocketIO(message_queue=REDIS, async_mode="threading").emit("said", "job", to="hall", namespace=JOB)
    sio = SocketIO(app := Flask(__name__), message_queue=REDIS, async_mode="threading")
    sio.on_event("connect", lambda _auth: join_room("hall"))
    sio.on_event("pid", os.getpid)
    sio.on_event("rooms", lambda: [*map(str, rooms())])
    for name, call in calls(sio.server).items():
        sio.on_event(name, call)
    server = make_server("127.0.0.1", 0, app, threaded=True)
    print("port", server.port, flush=True)
    server.serve_forever()


if os.environ["KIND"] == "flask":
    run_flask()
else:
    asyncio.run(run_asyncio())
