"""Like stored.py, with the `socket.data` of `flotilla_worker`."""

import asyncio

from flotilla_worker import Worker

worker = Worker()


@worker.on("store")
def store(socket, value, room):
    if room:
        socket.join(room)
    socket.data["value"] = value


@worker.on("move")
def move(socket, old, new):
    if old:
        socket.leave(old)
    store(socket, new, old and new)


@worker.on("spoil")
def spoil(socket, value):
    socket.data.update(value=value, other=object())


@worker.on("inflate")
def inflate(socket):
    socket.data["value"] = "x" * 2**24


@worker.on("rooms")
def rooms(socket):
    return [room for room in socket.rooms if room != socket.id]


@worker.on("load")
def load(socket):
    return socket.data.get("value", "nothing")


@worker.on("disconnect")
def disconnect(socket, _reason):
    socket.leave(list(socket.rooms))
    socket.data["value"] = "ended"


async def main():
    running = asyncio.create_task(worker.run())
    await worker.linked.wait()
    print("ready", flush=True)
    await running


asyncio.run(main())
