"""Serves `/`, and adds `/admin` at the event `add`."""

import asyncio
import os

import flotilla_socketio
from flotilla_worker import Worker


async def main():
    is_plain = os.environ["PACKAGE"] == "flotilla_worker"
    server = Worker() if is_plain else flotilla_socketio.AsyncServer()

    @server.on("add")
    async def add(_socket):
        server.on("add", namespace="/admin")(add)

    await (server.serve() if is_plain else server.start())
    await asyncio.Event().wait()


asyncio.run(main())
