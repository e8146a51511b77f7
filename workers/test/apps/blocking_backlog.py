"""Each event `work` blocks the event loop for 0.4 s, until the file RELIEF exists."""

import asyncio
import os
import time

import flotilla_socketio

sio = flotilla_socketio.AsyncServer(async_mode="asgi")


@sio.event
def work(_sid, number):
    if not os.path.exists(os.environ["RELIEF"]):
        time.sleep(0.4)
    print("done", number, flush=True)


@sio.event
async def rest(_sid):
    await asyncio.sleep(1)


async def main():
    await sio.start()
    await asyncio.Event().wait()


asyncio.run(main())
