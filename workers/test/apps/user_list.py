"""Prints when each user comes and goes. With THREADS, it uses the blocking server."""

import os
import time
from wsgiref.simple_server import make_server

import flotilla_socketio

flotilla_socketio.install()

import socketio  # noqa: E402

users = {}


def note(kind, sid):
    os.write(1, f"{kind} {users[sid]} {time.monotonic_ns()}\n".encode())


def connect(sid, environ, auth):
    users[sid] = auth["user"]
    note("in", sid)
    sio.start_background_task(sio.emit, "hello", to=sid)


has_threads = "THREADS" in os.environ
sio = socketio.Server(async_mode="threading") if has_threads else socketio.AsyncServer(async_mode="asgi")
sio.on("connect", connect)
sio.on("disconnect", lambda sid, reason: note("out", sid))

if has_threads:
    make_server("127.0.0.1", 0, socketio.WSGIApp(sio)).serve_forever()
else:
    import uvicorn

    uvicorn.run(socketio.ASGIApp(sio), host="127.0.0.1", port=0, log_level="warning")
