"""Makes the calls that its clients ask for. MODE is "asgi", "threading" or "gevent".

With REDIS, its manager takes only the emits for rooms that have a member in the process.
"""

import asyncio
import os
import time

import flotilla_socketio as socketio

MODE, REDIS = os.environ["MODE"], os.environ.get("REDIS")
notes = []


def is_wanted(manager, message):
    return message["room"] is None or any(manager.get_participants(message["namespace"], message["room"]))


class AsyncManager(socketio.AsyncRedisManager):
    async def _handle_emit(self, message):
        if is_wanted(self, message):
            await super()._handle_emit(message)


class Manager(socketio.RedisManager):
    def _handle_emit(self, message):
        if is_wanted(self, message):
            super()._handle_emit(message)


def block(file):
    while not os.path.exists(file):
        time.sleep(0.01)


def error_of(call):
    """The text of the `ValueError` of a call, which may return a coroutine."""

    async def finish(coroutine):
        try:
            await coroutine
        except ValueError as error:
            return str(error)

    try:
        result = call()
    except ValueError as error:
        return str(error)
    return finish(result) if asyncio.iscoroutine(result) else None


def prepare(sio, sid, step):
    """A step is the name of a method, its arguments, and perhaps its options. "$sid" is the caller's sid."""
    name, args, *options = step
    args = [sid if value == "$sid" else value for value in args]
    options = options[0] if options else {}
    if options.get("callback"):
        options["callback"] = notes.append
    if name == "note":
        return lambda: notes.append(*args)
    if name == "notes":
        return lambda: [*notes]
    if name == "background":
        return lambda: bool(sio.start_background_task(prepare(sio, sid, args)))
    if name == "block":
        return lambda: block(*args)
    if name == "fails":
        return lambda: error_of(prepare(sio, sid, args))
    if name == "pid":
        return os.getpid
    target = sio.bridge.kept._manager if name.startswith("manager.") else sio
    return lambda: getattr(target, name.removeprefix("manager."))(*args, **options)


async def serve_with_asyncio():
    sio = socketio.AsyncServer(async_mode="asgi", client_manager=REDIS and AsyncManager(REDIS))

    async def run(sid, *steps):
        results = []
        for step in steps:
            result = prepare(sio, sid, step)()
            results.append(await result if asyncio.iscoroutine(result) else result)
        return results

    async def connect(sid, _environ, auth):
        await run(sid, *(auth or {}).get("steps", []))

    async def disconnect(sid, _reason):
        await sio.leave_room(sid, "hall")
        os.write(1, f"left after {notes}\n".encode())

    for handler in (run, connect, disconnect):
        sio.event(handler)
    await sio.start()
    await asyncio.Event().wait()


def serve_blocking():
    sio = socketio.Server(async_mode=MODE, client_manager=REDIS and Manager(REDIS))

    def run(sid, *steps):
        return [prepare(sio, sid, step)() for step in steps]

    def connect(sid, _environ, auth):
        run(sid, *(auth or {}).get("steps", []))

    def disconnect(sid, _reason):
        sio.leave_room(sid, "hall")
        os.write(1, f"left after {notes}\n".encode())

    for handler in (run, connect, disconnect):
        sio.event(handler)
    sio.start()
    while True:
        sio.sleep(60)


if MODE == "asgi":
    asyncio.run(serve_with_asyncio())
else:
    serve_blocking()
