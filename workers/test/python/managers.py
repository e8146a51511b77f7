"""Sets a Redis manager in the way that SETUP names, and compares its members with those of the official class."""

import asyncio
import inspect
import os

import socketio as official

import flotilla_socketio as socketio

REDIS = os.environ["REDIS"]
IS_ASYNC = os.environ["MODE"] == "asgi"
NAME = "AsyncRedisManager" if IS_ASYNC else "RedisManager"
Server = socketio.AsyncServer if IS_ASYNC else socketio.Server


class Subclass(getattr(socketio, NAME)):
    def ping(self):
        return self.redis.ping()


manager = (Subclass if os.environ["SETUP"] == "subclass" else getattr(socketio, NAME))(REDIS, channel="shop")
is_late = os.environ["SETUP"] == "late"
sio = Server(client_manager=None if is_late else manager, async_mode=os.environ["MODE"])


def set_late():
    if is_late:
        manager.set_server(sio)
        sio.manager = manager
        manager.initialize()


def missing_members():
    reference = getattr(official, NAME)(REDIS)
    write_only = getattr(socketio, NAME)(REDIS, write_only=True)
    names = {*dir(reference), *inspect.signature(type(reference)).parameters} - {"url"}
    replaced = (manager, sio.manager, write_only)
    return sorted(name for name in names if name[0] != "_" and not all(hasattr(each, name) for each in replaced))


def evaluate(sid, code):
    return eval(code, globals() | {"sid": sid})


async def evaluate_async(sid, code):
    result = evaluate(sid, code)
    return await result if inspect.isawaitable(result) else result


async def serve():
    set_late()
    await sio.start()
    await asyncio.Event().wait()


sio.on("evaluate", evaluate_async if IS_ASYNC else evaluate)
if IS_ASYNC:
    asyncio.run(serve())
else:
    set_late()
    sio.start()
    sio.eio.create_event().wait()
