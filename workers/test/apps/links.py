"""Prints when its handlers run. MODE is "worker" for flotilla_worker, or the `async_mode` of python-socketio."""

import asyncio
import ctypes
import json
import os
import socket as network
import time

import flotilla_socketio as socketio
from flotilla_worker import Worker

MODE = os.environ["MODE"]
OPTIONS = json.loads(os.environ.get("OPTIONS", "{}"))


def note(*words):
    os.write(1, f"{' '.join(words)}\n".encode())


def compute(_socket, seconds, file=None):
    """Blocks an event loop for this time, and then until the file exists."""
    time.sleep(seconds)
    while file and not os.path.exists(file):
        time.sleep(0.01)


async def compute_later(*args):
    await asyncio.sleep(0)
    compute(*args)


def add_plain_handlers(on):
    def fail(_socket):
        raise KeyError("order")

    on("fail")(fail)
    on("note")(lambda _socket, word: note(word))
    on("compute")(compute)
    on("compute later")(compute_later)
    on("large")(lambda _socket, size: "x" * size)
    on("measure")(lambda _socket, data: len(data))
    # This call keeps the interpreter's lock, so it also blocks other threads.
    on("block")(lambda _socket, seconds: ctypes.PyDLL(None).sleep(seconds))


def run_worker():
    worker = Worker()
    add_plain_handlers(worker.on)
    worker.on("connect")(lambda socket: note("connect", socket.id))
    worker.on("disconnect")(lambda socket, reason: note("disconnect", socket.id, reason))
    worker.on("epoch")(lambda socket: socket.epoch)
    worker.on("say")(lambda _socket, text: worker.emit("said", text))

    @worker.on("say later")
    async def say_later(_socket, text):
        await asyncio.sleep(0.05)
        worker.emit("said", text)

    @worker.on("ask")
    async def ask(socket):
        return (await socket.call("question"))[0]

    asyncio.run(worker.run())


def add_handlers(sio, namespace_class):
    class Shop(namespace_class):
        def on_buy(self, _sid):
            pass

    add_plain_handlers(sio.on)
    sio.register_namespace(Shop("/shop"))
    sio.on("connect", lambda sid, _environ: note("connect", sid))
    sio.on("disconnect", lambda sid, reason: note("disconnect", sid, reason))
    sio.on("epoch", sio.epoch)


async def run_with_asyncio():
    sio = socketio.AsyncServer(async_mode="asgi", **OPTIONS)
    add_handlers(sio, socketio.AsyncNamespace)

    @sio.event
    async def ask(sid):
        return await sio.call("question", to=sid)

    @sio.event
    async def say(_sid, text):
        await sio.emit("said", text)

    @sio.on("say later")
    async def say_later(_sid, text):
        await asyncio.sleep(0.05)
        await sio.emit("said", text)

    await sio.start()
    await asyncio.Event().wait()


def run_blocking():
    sio = socketio.Server(async_mode=MODE, **OPTIONS)
    add_handlers(sio, socketio.Namespace)
    sio.on("ask", lambda sid: sio.call("question", to=sid))
    sio.on("compute later", lambda *args: sio.sleep(0) or compute(*args))
    sio.on("say", lambda _sid, text: sio.emit("said", text))
    sio.on("say later", lambda _sid, text: sio.sleep(0.05) or sio.emit("said", text))
    sio.start()
    while True:
        sio.sleep(60)


def resolve(host, *args, resolve_by_system=network.getaddrinfo):
    """The name "nodes.test" has two addresses, always in the same order."""
    hosts = ["127.0.0.2", "127.0.0.1"] if host == "nodes.test" else [host]
    return [found for one in hosts for found in resolve_by_system(one, *args)]


network.getaddrinfo = resolve
if MODE == "worker":
    run_worker()
elif MODE == "asgi":
    asyncio.run(run_with_asyncio())
else:
    run_blocking()
