"""Stays after its handover. At each SIGUSR2, it emits on its former socket, and then to that socket's id."""

import asyncio
import signal

from flotilla_worker import Socket, Worker

worker = Worker()
sockets: list[Socket] = []
worker.on("connection")(sockets.append)


def emit() -> None:
    sockets[0].emit("on the object")
    worker.emit("to the id", to=sockets[0].id)


async def main() -> None:
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, emit)
    await worker.run()
    print("stopped", flush=True)
    await asyncio.Event().wait()


asyncio.run(main())
