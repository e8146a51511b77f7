"""Keeps a value in the session of python-socketio."""

import asyncio

import flotilla_socketio as socketio

sio = socketio.AsyncServer(async_mode="asgi")


@sio.event
async def connect(sid: str, _environ: dict, auth: dict | None) -> bool:
    auth = auth or {}
    await store(sid, auth.get("value"), None)
    return not auth.get("isBanned")


@sio.event
async def store(sid: str, value: str | None, room: str | None) -> None:
    if room:
        await sio.enter_room(sid, room)
    await sio.save_session(sid, {"value": value} if value else {})


@sio.event
async def load(sid: str) -> str:
    return (await sio.get_session(sid)).get("value", "nothing")


async def main() -> None:
    await sio.start()
    print("ready", flush=True)
    await asyncio.Event().wait()


asyncio.run(main())
