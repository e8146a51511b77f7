"""Like counting-timer.js."""

import asyncio
import itertools
import os

from flotilla_socketio import AsyncServer


async def count() -> None:
    sio = AsyncServer(async_mode="asgi")
    await sio.start()
    print("ready", flush=True)
    for number in itertools.count(1):
        await asyncio.sleep(0.02)
        await sio.emit(os.environ["EVENT"], number)
        print("sent", number, flush=True)


asyncio.run(count())
