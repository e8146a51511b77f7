"""An application for python-socketio. Each event says how its handler behaves."""

import asyncio

import flotilla_socketio

flotilla_socketio.install()

import socketio  # noqa: E402
import uvicorn  # noqa: E402

sio = socketio.AsyncServer(async_mode="asgi")


@sio.event
async def save(_sid: str, plan: dict[str, int]) -> None:
    await asyncio.sleep(plan.get("ms", 0) / 1000)
    if plan.get("fails"):
        raise RuntimeError("the private database is down")


uvicorn.run(socketio.ASGIApp(sio), host="127.0.0.1", port=0, log_level="warning")
