"""An application for python-socketio. It counts the events of each socket in its memory."""

import os

import flotilla_socketio

flotilla_socketio.install()

import socketio  # noqa: E402
import uvicorn  # noqa: E402

sio = socketio.AsyncServer(async_mode="asgi")
counts = {}


@sio.event
async def connect(sid, environ):
    counts[sid] = 0


@sio.event
async def up(sid, number):
    counts[sid] += 1
    await sio.emit("down", number, to=sid)
    return {"count": counts[sid], "pid": os.getpid(), "epoch": sio.epoch(sid)}


@sio.event
async def upload(sid, data):
    return len(data)


uvicorn.run(socketio.ASGIApp(sio), host="127.0.0.1", port=0, log_level="warning")
