"""app.cjs with flotilla_worker."""

import asyncio
import sys

from flotilla_worker import Socket, Worker

worker = Worker()


@worker.on("system")
def system(_socket: Socket) -> str:
    return sys.platform


@worker.on("work")
async def work(socket: Socket) -> str:
    socket.emit("working")
    await asyncio.sleep(2)
    return "done"


asyncio.run(worker.run())
