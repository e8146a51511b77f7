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
async def move(sid: str, old: str | None, new: str) -> None:
    if old:
        await sio.leave_room(sid, old)
    await store(sid, new, old and new)


@sio.event
async def rooms(sid: str) -> list[str]:
    return [room for room in sio.rooms(sid) if room != sid]


@sio.event
async def disconnect(sid: str, _reason: str) -> None:
    for room in sio.rooms(sid):
        await sio.leave_room(sid, room)
    await sio.save_session(sid, {"value": "ended"})


@sio.event
async def load(sid: str) -> str:
    return (await sio.get_session(sid)).get("value", "nothing")


async def main() -> None:
    await sio.start()
    print("ready", flush=True)
    await asyncio.Event().wait()


asyncio.run(main())
