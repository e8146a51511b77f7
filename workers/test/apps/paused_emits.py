"""Handlers for asyncio whose emits all suspend, as they can on a starved machine."""

import asyncio
import time

import flotilla_socketio as socketio
from flotilla_worker.link.outbox import FULL_BYTES

sio = socketio.AsyncServer(async_mode="asgi")
stopped: set[str] = set()
sio.on("stop", stopped.add)
real_clock = time.monotonic
skipped_seconds = 0.0
time.monotonic = lambda: real_clock() + skipped_seconds


@sio.event
async def emits(sid: str, count: int, causes: list[str]) -> int:
    """Returns the number of emits before the client's event `stop` ran."""
    global skipped_seconds
    stopped.discard(sid)
    for number in range(count):
        if "late" in causes:
            skipped_seconds += 1
        await sio.emit("part", "x" * FULL_BYTES if "full" in causes else "", to=sid)
        if sid in stopped:
            return number
        if "join" in causes:
            await sio.enter_room(sid, "readers")
    return count


async def main() -> None:
    await sio.start()
    await asyncio.Event().wait()


asyncio.run(main())
