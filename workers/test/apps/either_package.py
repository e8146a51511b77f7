"""The same handlers for both packages. PACKAGE is "flotilla_worker" or "flotilla_socketio"."""

import asyncio
import json
import os
from types import SimpleNamespace

from flotilla_worker import Worker


def connect(auth):
    if auth:
        raise RuntimeError("an unknown error")


def disconnect(_socket, reason):
    print("disconnect", reason, flush=True)


async def run_worker():
    worker = Worker()
    worker.on("connect")(lambda socket: connect(socket.auth))
    worker.on("echo")(lambda _socket, value: value)
    worker.on("disconnect")(disconnect)
    await worker.run()


async def run_server():
    from flotilla_socketio import AsyncServer

    codec = SimpleNamespace(dumps=json.dumps, loads=lambda text: json.loads(text, parse_int=str))
    sio = AsyncServer(async_mode="asgi", json=codec)
    sio.on("connect", lambda _sid, _environ, auth: connect(auth))
    sio.on("echo", lambda _sid, value: value)
    sio.on("disconnect", disconnect)
    await sio.start()
    await asyncio.Event().wait()


asyncio.run(run_worker() if os.environ["PACKAGE"] == "flotilla_worker" else run_server())
