"""Makes calls from handlers and beside them. MODE is "worker" for flotilla_worker, or an `async_mode`."""

import asyncio
import contextvars
import os
import threading

import flotilla_socketio as socketio
from flotilla_worker import Worker

MODE = os.environ["MODE"]


def in_thread(function, *args):
    """The thread has the context variables of its handler, and ends before that handler waits."""
    thread = threading.Thread(target=contextvars.copy_context().run, args=(function, *args))
    thread.start()
    thread.join()


def run_worker():
    worker = Worker()
    worker.on("connection")(lambda _socket: worker.emit("greeting"))
    worker.on("remove")(lambda socket: socket.leave("deck") and None)

    @worker.on("mixed")
    async def mixed(socket):
        worker.emit("immediate")
        in_thread(worker.emit, "beside")
        await asyncio.sleep(0)
        socket.emit("late")

    asyncio.run(worker.run())


async def run_with_asyncio():
    sio = socketio.AsyncServer(async_mode="asgi")
    has_begun = asyncio.Event()

    @sio.event
    async def connect(_sid, _environ):
        await sio.emit("greeting")

    @sio.event
    async def mixed(sid):
        await sio.emit("immediate")
        has_begun.set()
        await sio.call("question", to=sid)
        await sio.emit("late")

    @sio.event
    async def remove(sid):
        await sio.leave_room(sid, "deck")

    @sio.event
    async def join(sid):
        await sio.enter_room(sid, "hall")
        await sio.emit("joined")

    @sio.event
    async def close(_sid):
        await sio.close_room("deck")

    @sio.event
    async def rename(sid):
        (await sio.get_session(sid))["user"] = "ann"

    sio.on("rooms", lambda sid: sorted(sio.rooms(sid)))
    await sio.start()
    await has_begun.wait()
    await sio.emit("beside")
    await asyncio.Event().wait()


def run_blocking():
    sio = socketio.Server(async_mode=MODE)

    @sio.event
    def mixed(sid):
        sio.emit("immediate")
        sio.start_background_task(contextvars.copy_context().run, sio.emit, "beside").join()
        sio.call("question", to=sid)
        sio.emit("late")

    @sio.event
    def rename(sid):
        sio.get_session(sid)["user"] = "ann"

    sio.on("connect", lambda _sid, _environ: sio.emit("greeting"))
    sio.on("remove", lambda sid: sio.leave_room(sid, "deck"))
    sio.on("join", lambda sid: sio.enter_room(sid, "hall") or sio.emit("joined"))
    sio.on("close", lambda _sid: sio.close_room("deck"))
    sio.on("rooms", lambda sid: sorted(sio.rooms(sid)))
    sio.start()
    while True:
        sio.sleep(60)


if MODE == "worker":
    run_worker()
elif MODE == "asgi":
    asyncio.run(run_with_asyncio())
else:
    run_blocking()
