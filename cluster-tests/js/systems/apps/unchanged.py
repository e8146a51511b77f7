"""app.cjs with python-socketio."""

import asyncio
import sys

import socketio

sio = socketio.AsyncServer(async_mode="asgi")
app = socketio.ASGIApp(sio)


@sio.event
def system(_sid: str) -> str:
    return sys.platform


@sio.event
async def work(sid: str) -> str:
    await sio.emit("working", to=sid)
    await asyncio.sleep(2)
    return "done"
