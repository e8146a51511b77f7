"""Like ticker.js. KIND is "socketio" or "worker"."""

import asyncio
import os
from contextvars import Context

from flotilla_worker import Worker


async def tick_with_socketio() -> None:
    from flotilla_socketio import AsyncServer

    sio = AsyncServer(async_mode="asgi")

    @sio.event
    async def disconnect(_sid: str, _reason: str) -> None:
        # At a handover, the handler's own emits are dropped by design, but not the emits of other tasks.
        await Context().run(asyncio.create_task, sio.emit("saved", os.getpid()))

    await sio.start()
    while await asyncio.sleep(0.02, True):
        await sio.emit("tick", os.getpid())
        if (sid := os.environ.get("KICK")) and not sio.is_active():
            await sio.disconnect(sid)
        print("active" if sio.is_active() else "passive", flush=True)


async def tick_with_worker() -> None:
    worker = Worker()
    worker.on("disconnect")(lambda *_: worker.emit("saved", os.getpid()))
    serving = asyncio.create_task(worker.run())
    while await asyncio.sleep(0.02, True) and not serving.done():
        worker.emit("tick", os.getpid())
        if os.environ.get("KICK") and not worker.is_active():
            worker.disconnect_sockets()
        print("active" if worker.is_active() else "passive", flush=True)


asyncio.run(tick_with_worker() if os.environ["KIND"] == "worker" else tick_with_socketio())
