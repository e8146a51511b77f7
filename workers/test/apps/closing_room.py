"""Closes a room, and emits to it at once."""

import asyncio

import flotilla_socketio

sio = flotilla_socketio.AsyncServer(async_mode="asgi")


@sio.on("close")
async def close(_sid: str, room: str) -> None:
    await sio.close_room(room)
    await sio.emit("note", "after the close", to=room)
    await sio.emit("note", "closed")


async def main() -> None:
    await sio.start()
    print("ready", flush=True)
    await asyncio.Event().wait()


asyncio.run(main())
