"""The application of the fault table for python-socketio. A request for `/ROUND` makes it emit."""

import os
from collections.abc import Callable

import uvicorn

import flotilla_socketio as socketio

WORKER = os.environ["FLOTILLA_WORKER_NAME"]

sio = socketio.AsyncServer(async_mode="asgi")


@sio.event
async def say(_sid: str, room: str, number: int, text: str) -> str:
    await sio.emit("note", (number, text), to=room)
    return WORKER


@sio.event
async def stream(sid: str, size: int) -> None:
    while await sio.drain(sid):
        for _ in range(100):
            await sio.emit("part", "x" * size, to=sid, direct=True)
            await sio.sleep(0.05)


async def page(scope: dict, _receive: Callable, send: Callable) -> None:
    if scope["type"] == "http":
        await sio.emit("note", (int(scope["path"][1:]), f"the emit of {WORKER}"))
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": b"{}"})


uvicorn.run(socketio.ASGIApp(sio, page), port=int(os.environ["PORT"]), log_level="warning")
