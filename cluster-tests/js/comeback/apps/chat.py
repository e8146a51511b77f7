"""An application for python-socketio. Only `install()` is there for Flotilla."""

import flotilla_socketio

flotilla_socketio.install()

import os  # noqa: E402

import socketio  # noqa: E402
import uvicorn  # noqa: E402

sio = socketio.AsyncServer(async_mode="asgi")


@sio.event
async def connect(sid, _environ, auth):
    await sio.save_session(sid, {"user": auth["user"]})
    await sio.enter_room(sid, auth["team"])
    await sio.enter_room(sid, f"user:{auth['user']}")
    await sio.emit("joined", auth["user"], to="busy")


@sio.event
async def say(sid, room, note):
    session = await sio.get_session(sid)
    await sio.emit("note", note | {"from": session["user"]}, to=room)
    return {"pid": os.getpid()}


@sio.event
async def disconnect(sid, _reason):
    session = await sio.get_session(sid)
    await sio.emit("left", session["user"], to="busy")


uvicorn.run(socketio.ASGIApp(sio), port=0, log_level="warning")
