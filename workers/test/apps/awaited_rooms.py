"""Awaits the joins and leaves of flotilla_worker."""

import asyncio

from flotilla_worker import ClusterError, Worker

worker = Worker()


@worker.on("await")
async def wait(socket, name):
    try:
        await (getattr(worker, name)("a", to="b") if name.startswith("sockets_") else getattr(socket, name)("a"))
    except ClusterError as error:
        return error.code
    return "done"


asyncio.run(worker.run())
