"""An application for python-socketio. Each event says how its handler behaves."""

import asyncio

import flotilla_socketio

flotilla_socketio.install()

import socketio  # noqa: E402
import uvicorn  # noqa: E402

sio = socketio.AsyncServer(async_mode="asgi")
broken: set[str] = set()


@sio.on("break")
async def break_step(_sid: str, step: str) -> None:
    broken.clear()
    broken.add(step)


@sio.event
async def connect(_sid: str, _environ: dict[str, object], _auth: object) -> None:
    if "refusal" in broken:
        raise socketio.exceptions.ConnectionRefusedError("the private database is down")
    if "error" in broken:
        raise RuntimeError("the private database is down")


@sio.event
async def save(_sid: str, plan: dict[str, int]) -> None:
    await asyncio.sleep(plan.get("ms", 0) / 1000)
    if plan.get("fails"):
        raise RuntimeError("the private database is down")


uvicorn.run(socketio.ASGIApp(sio), host="127.0.0.1", port=0, log_level="warning")
