"""Streams tokens and files, and prints how its sockets end.

MODE is "worker" for flotilla_worker, "flask" for Flask-SocketIO with threads, or the `async_mode` of python-socketio.
"""

import asyncio
import contextlib
import gc
import itertools
import os
import time
import weakref

import flotilla_socketio as socketio
from flotilla_worker import AsyncEmitter, Worker

MODE = os.environ["MODE"]
stopped = set()
callbacks = weakref.WeakSet()


def note(*words):
    os.write(1, f"{' '.join(words)}\n".encode())


def model(sid, count):
    """Blocks for each token. Without a count, it goes on until the client's event `stop`."""
    stopped.discard(sid)
    for number in range(count) if count else itertools.count():
        if sid in stopped:
            return
        time.sleep(0.02)
        yield number


def new_callback():
    def callback():
        note("called back")

    callbacks.add(callback)
    return callback


def count_callbacks(_sid):
    gc.collect()
    return len(callbacks)


def run_worker():
    worker = Worker()
    worker.on("stop")(lambda socket: stopped.add(socket.id))
    worker.on("connection")(lambda socket: note("connect", socket.id))

    @worker.on("tokens")
    def tokens(socket, count):
        for token in model(socket.id, count):
            socket.emit("token", token)

    @worker.on("download")
    async def download(socket, count, size):
        for number in range(count):
            socket.emit("part", number, "x" * size)
            if not await socket.drain():
                return False
        return True

    @worker.on("answer")
    def answer(socket):
        socket.emit("token", 1, direct=True)
        worker.emit("token", 2, to=["readers", socket.id], direct=True)
        socket.emit("answer")

    @worker.on("disconnect")
    async def leave(socket, reason):
        await asyncio.sleep(0.01)
        worker.emit("left", socket.id)
        worker.sockets_join("mourners")
        worker.disconnect_sockets(to="guests")
        note("disconnect", socket.id, reason)

    asyncio.run(worker.run())


async def run_with_asyncio():
    sio = socketio.AsyncServer(async_mode="asgi", namespaces="*")
    add_plain_handlers(sio)
    tasks = set()

    @sio.event
    async def connect(sid, _environ, auth):
        note("connect", sid)
        if (auth or {}).get("waits"):
            await sio.emit("greeting")
            while sio.is_active():  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    @sio.event
    async def tokens(sid, count):
        for token in model(sid, count):
            await sio.emit("token", token, to=sid)

    @sio.event
    async def download(sid, count, size, seconds=None):
        for number in range(count):
            await sio.emit("part", (number, "x" * size), to=sid)
            try:
                if not await sio.drain(sid, timeout=seconds):
                    return False
            except socketio.exceptions.TimeoutError:
                return "timeout"
        return True

    @sio.event
    async def answer(sid):
        await sio.emit("token", 1, to=sid, direct=True)
        await sio.emit("token", 2, to=["readers", sid], direct=True)
        await sio.emit("answer", to=sid)

    @sio.event
    async def ask(sid, size):
        with contextlib.suppress(ValueError):
            await sio.emit("question", "x" * size, to=sid, callback=new_callback())
        with contextlib.suppress(ValueError):
            await sio.emit("question", "x" * size, callback=new_callback())

    @sio.on("join", namespace="/direct")
    async def join(sid, room, push_url):
        await sio.enter_room(sid, room, "/direct")
        await sio.confirm_rooms()
        emitter = AsyncEmitter(push_url)
        await emitter.emit("joined", room, "/direct", room)
        await emitter.close()

    async def announce(sid, reason):
        await sio.emit("left", sid)
        note("disconnect", sid, reason)

    @sio.event
    async def disconnect(sid, reason):
        await asyncio.sleep(0.01)
        await sio.enter_room("far", "mourners")
        await sio.disconnect("far")
        tasks.add(asyncio.create_task(announce(sid, reason)))

    await sio.start()
    await asyncio.Event().wait()


def add_plain_handlers(sio):
    sio.on("stop", stopped.add)
    sio.on("callbacks", count_callbacks)
    sio.on("queue", lambda sid: sio.manager.eio_sid_from_sid(sid, "/") in sio.eio.sockets)


def run_blocking():
    if MODE == "flask":
        import flask

        from flotilla_socketio.flask import SocketIO, emit, send

        front = SocketIO(flask.Flask(__name__), async_mode="threading")
        sio = front.server

        @front.event
        def answer():
            emit("token", 1, direct=True)
            send(2, to=["readers", flask.request.sid], direct=True)
            emit("answer")

    else:
        front = sio = socketio.Server(async_mode=MODE)

        @sio.event
        def answer(sid):
            sio.emit("token", 1, to=sid, direct=True)
            sio.send(2, to=["readers", sid], direct=True)
            sio.emit("answer", to=sid)

    add_plain_handlers(sio)
    connected = set()

    @sio.event
    def connect(sid, _environ, auth):
        connected.add(sid)
        note("connect", sid)
        if later_sid := (auth or {}).get("waits"):
            sio.emit("greeting")
            # On a busy machine, a thread can miss the time between two links.
            while sio.is_active() and later_sid not in connected:
                sio.sleep(0.01)

    @sio.event
    def tokens(sid, count):
        for token in model(sid, count):
            front.emit("token", token, to=sid)

    @sio.event
    def download(sid, count, size, seconds=None):
        for number in range(count):
            front.emit("part", (number, "x" * size), to=sid)
            try:
                if not front.drain(sid, timeout=seconds):
                    return False
            except socketio.exceptions.TimeoutError:
                return "timeout"
        return True

    @sio.event
    def ask(sid, size):
        for target in (sid, None):
            with contextlib.suppress(ValueError):
                sio.emit("question", "x" * size, to=target, callback=new_callback())

    @sio.event
    def disconnect(sid, reason):
        sio.sleep(0.01)
        sio.enter_room("far", "mourners")
        sio.disconnect("far")
        sio.emit("left", sid)
        note("disconnect", sid, reason)

    sio.start()
    while True:
        sio.sleep(60)


if MODE == "worker":
    run_worker()
elif MODE == "asgi":
    asyncio.run(run_with_asyncio())
else:
    run_blocking()
