"""The application for `presence.test.mjs`. SERVER is "worker", "asyncio", "threading" or "gevent" (with Flask)."""

import asyncio
import json
import logging
import os
import signal
import sys

from flotilla_worker import ClusterError, Worker

logging.basicConfig(format="%(message)s")
logging.getLogger("flotilla_socketio").setLevel(logging.INFO)
SERVER = os.environ["SERVER"]
NAMESPACES = ("/", "/other")
on_presence = (lambda _server: id) if "NO_HANDLER" in os.environ else (lambda server: server.on_presence)


def report(word, value):
    # One write, because several threads print.
    sys.stdout.write(f"{word} {json.dumps(value)}\n")
    sys.stdout.flush()


def session_of(user):
    return {"user": user, "name": user.upper(), "secret": True}


def begin(events):
    report("began", events)
    users = [event["user"] for event in events]
    if "broken" in users:
        raise ValueError("\ud800" + "x" * 200)
    return users


def python_socketio_target(target):
    return {"skip_sid" if key == "skip" else key: value for key, value in target.items()}


async def run_worker():
    worker, proceed = Worker(), asyncio.Queue()

    def connect(socket):
        if user := socket.auth.get("user"):
            socket.set_session(session_of(user))
            socket.join(f"user:{user}")

    async def members(_socket, target):
        try:
            return await worker.members(**target)
        except ClusterError as error:
            return error.code

    for namespace in NAMESPACES:
        worker.on("connect", namespace)(connect)
        worker.on("members", namespace)(members)
    worker.on("pid")(lambda _socket: os.getpid())
    worker.on("join")(lambda socket, room: socket.join(room))
    worker.on("leave")(lambda socket, room: socket.leave(room))
    worker.on("kick")(lambda socket: socket.disconnect())
    worker.on("proceed")(lambda _socket: proceed.put_nowait(None))
    worker.on("disconnect")(lambda socket, _reason: socket.leave(f"user:{socket.auth.get('user')}"))

    @on_presence(worker)
    async def hear(events):
        users = begin(events)
        if "slow" in users:
            await proceed.get()
        if "curious" in users:
            report("saw", await worker.members(to="user:curious"))
        worker.emit("heard", events, to="listeners")
        report("heard", events)

    linked = asyncio.create_task(worker.linked.wait())
    linked.add_done_callback(lambda task: task.cancelled() or print("ready", flush=True))
    await worker.run()


async def run_asyncio():
    import flotilla_socketio as socketio

    sio, proceed, stop = socketio.AsyncServer(async_mode="asgi"), asyncio.Queue(), asyncio.Event()

    @sio.on("connect", namespace="*")
    async def connect(namespace, sid, _environ, auth):
        if user := (auth or {}).get("user"):
            await sio.save_session(sid, session_of(user), namespace)
            await sio.enter_room(sid, f"user:{user}", namespace)

    @sio.event
    async def members(_sid, target):
        try:
            return await sio.members(**python_socketio_target(target))
        except socketio.ClusterError as error:
            return error.code

    @sio.event
    async def join(sid, room):
        await sio.enter_room(sid, room)

    @sio.event
    async def leave(sid, room):
        await sio.leave_room(sid, room)

    @sio.event
    async def kick(sid):
        await sio.disconnect(sid)

    @sio.event
    async def disconnect(sid, _reason):
        await sio.leave_room(sid, f"user:{(await sio.get_session(sid)).get('user')}")

    sio.on("pid", lambda _sid: os.getpid())
    sio.on("pid", lambda _sid: os.getpid(), "/other")
    sio.on("proceed", lambda _sid: proceed.put_nowait(None))

    @on_presence(sio)
    async def hear(events):
        users = begin(events)
        if "slow" in users:
            await proceed.get()
        if "curious" in users:
            report("saw", await sio.members(to="user:curious"))
        await sio.emit("heard", events, to="listeners")
        report("heard", events)

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    await sio.start()
    await stop.wait()
    await sio.shutdown()


def run_flask():
    import flask

    from flotilla_socketio.flask import SocketIO, disconnect, join_room, leave_room

    app, socketio = flask.Flask("presence"), SocketIO()

    def connect(auth):
        if user := (auth or {}).get("user"):
            flask.session.update(session_of(user))
            join_room(f"user:{user}")

    def members(target):
        try:
            return socketio.members(**python_socketio_target(target))
        except ClusterError as error:
            return error.code

    for namespace in NAMESPACES:
        socketio.on_event("connect", connect, namespace)
        socketio.on_event("members", members, namespace)
    socketio.on_event("pid", os.getpid)
    socketio.on_event("join", join_room)
    socketio.on_event("leave", leave_room)
    socketio.on_event("kick", disconnect)
    socketio.on_event("proceed", lambda: proceed.put(None))
    socketio.on_event("disconnect", lambda _reason: leave_room(f"user:{flask.session.get('user')}"))

    @on_presence(socketio)
    def hear(events):
        assert flask.current_app.name == "presence"
        users = begin(events)
        if "slow" in users:
            proceed.get()
        if "curious" in users:
            report("saw", socketio.members(to="user:curious"))
        socketio.emit("heard", events, to="listeners")
        report("heard", events)

    app.secret_key = "key-of-the-test"
    socketio.init_app(app, async_mode=SERVER)
    proceed = socketio.server.eio.create_queue()
    socketio.server.start()
    while True:
        socketio.sleep(0.05)


if SERVER in ("worker", "asyncio"):
    asyncio.run(run_worker() if SERVER == "worker" else run_asyncio())
else:
    run_flask()
