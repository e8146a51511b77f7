"""A `disconnect` handler that waits, as for a database, until the event `state`."""

import asyncio

import flotilla_socketio as socketio

sio = socketio.AsyncServer(async_mode="asgi")
may_end, has_ended = asyncio.Event(), asyncio.Event()


@sio.event
async def disconnect(_sid: str, _reason: str) -> None:
    await may_end.wait()
    has_ended.set()


@sio.event
async def state(sid: str) -> dict[str, list[str]]:
    may_end.set()
    await has_ended.wait()
    return {"rooms": sorted(sio.rooms(sid)), "connections": list(sio.environ)}


async def main() -> None:
    await sio.start()
    await asyncio.Event().wait()


asyncio.run(main())
