"""Flotilla's relay application on python-socketio and aiohttp; with REDIS_URL, on its Redis manager.

The argument is the port. With FLOTILLA_URL, the same application is a worker of a node.
"""

import importlib
import os
import sys

from aiohttp import web

socketio = importlib.import_module("flotilla_socketio" if "FLOTILLA_URL" in os.environ else "socketio")
url = os.environ.get("REDIS_URL")
sio = socketio.AsyncServer(async_mode="aiohttp", client_manager=socketio.AsyncRedisManager(url) if url else None)


@sio.event
async def echo(_sid: str, *args: object) -> tuple[object, ...]:
    return args


@sio.event
async def join(sid: str, name: str) -> None:
    await sio.enter_room(sid, name)


@sio.event
async def leave(sid: str, name: str) -> None:
    await sio.leave_room(sid, name)


@sio.event
async def bcast(_sid: str, data: object) -> None:
    await sio.emit("msg", data)


@sio.event
async def room(_sid: str, name: str, data: object) -> None:
    await sio.emit("msg", data, to=name)


@sio.event
async def dm(sid: str, recipient: str, data: object) -> None:
    # An emit to the handler's own client does not need Redis.
    await sio.emit("msg", data, to=recipient, ignore_queue=bool(url) and recipient == sid)


@sio.on("close-room", namespace="/calls")
async def close_room(sid: str) -> None:
    await sio.enter_room(sid, f"game {sid}", "/calls")
    await sio.close_room(f"game {sid}", "/calls")


@sio.on("ignore-queue", namespace="/calls")
async def ignore_queue(sid: str) -> None:
    await sio.emit("msg", sid, to=sid, namespace="/calls", ignore_queue=True)


app = web.Application()
sio.attach(app)
web.run_app(app, host="127.0.0.1", port=int(sys.argv[1]), print=None, shutdown_timeout=1)
