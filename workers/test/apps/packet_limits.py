"""Sends packets of any shape back. With API=worker, it uses flotilla_worker, and otherwise python-socketio."""

import asyncio
import json
import os


def arguments(elements, attachments, depth):
    """With the event's name, the packet has these measures."""
    binaries = [b"x"] * attachments
    for _ in range(depth - 2):
        binaries = [binaries]
    return (binaries, *[0] * (elements - 2))


def serve_socketio():
    import uvicorn

    import flotilla_socketio as socketio

    sio = socketio.AsyncServer(async_mode="asgi", **json.loads(os.environ.get("OPTIONS", "{}")))

    @sio.event
    async def echo(sid, *args):
        return args

    @sio.event
    async def make(sid, *measures):
        try:
            await sio.emit("made", arguments(*measures))
        except ValueError as error:
            return str(error)
        return "sent"

    uvicorn.run(socketio.ASGIApp(sio), host="127.0.0.1", port=0, log_level="warning")


def serve_worker():
    from flotilla_worker import Worker

    worker = Worker()

    @worker.on("echo")
    def echo(socket, *args):
        return args

    @worker.on("make")
    def make(socket, *measures):
        try:
            socket.emit("made", *arguments(*measures))
        except ValueError as error:
            return str(error)
        return "sent"

    asyncio.run(worker.serve())


serve_worker() if os.environ.get("API") == "worker" else serve_socketio()
