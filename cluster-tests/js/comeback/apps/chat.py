"""An application for python-socketio, with the events of the relay. Only `install()` and streams need Flotilla."""

import flotilla_socketio

flotilla_socketio.install()

import asyncio  # noqa: E402
import itertools  # noqa: E402
import json  # noqa: E402
import os  # noqa: E402
from collections.abc import Callable, Iterator  # noqa: E402
from pathlib import Path  # noqa: E402
from urllib.parse import parse_qsl  # noqa: E402

import socketio  # noqa: E402
import uvicorn  # noqa: E402

WORKER = os.environ["FLOTILLA_WORKER_NAME"]
NAMESPACE = os.environ["NAMESPACE"]
streams = itertools.count()
series_names = itertools.count()
# For each socket: the name of its numbered ticks, and their numbers. They go on for a while after it has ended here.
series: dict[str, tuple[str, Iterator[int]]] = {}


def mark(sid: str, state: str, **details: str | None) -> None:
    """Writes to the list of users that all workers share."""
    with Path("users.jsonl").open("a") as users:
        users.write(json.dumps({"process": WORKER, "socket": sid, "state": state, **details}) + "\n")


def logins(how: str) -> bool:
    return Path(f"logins-{how}-{WORKER}").exists()


async def log_in(sid: str, guest: str | None) -> None:
    if logins("hang"):
        mark(sid, "hanging", guest=guest)
    while logins("hang"):  # noqa: ASYNC110 (another process ends the fault)
        await asyncio.sleep(0.1)
    if logins("fail"):
        raise ConnectionError("the pool is closed")


class Chat(socketio.AsyncNamespace):
    async def on_connect(self, sid: str, environ: dict, auth: dict | None = None) -> None:
        query = dict(parse_qsl(environ["QUERY_STRING"]))
        await log_in(sid, query.get("guest"))
        mark(sid, "online")
        series[sid] = (f"{WORKER}/{next(series_names)}", itertools.count(1))
        await self.save_session(sid, {"user": query["user"]})
        if "token" not in (auth or {}):
            await self.enter_room(sid, query["team"])
            await self.enter_room(sid, f"user:{query['user']}")
        await self.emit("joined", query["user"], to="busy")

    async def count_call(self, sid: str, *, changes_rooms: bool = False) -> dict:
        """Counts the calls of a socket in its session. Returns the ack."""
        async with self.session(sid) as session:
            session["count"] = session.get("count", 0) + 1
            return {"worker": WORKER, "count": session["count"], "changesRooms": changes_rooms}

    async def on_echo(self, sid: str, _id: str | None = None) -> dict:
        return await self.count_call(sid)

    async def on_room(self, sid: str, room: str, message: dict, _id: str | None = None) -> dict:
        session = await self.get_session(sid)
        await self.emit("msg", message | {"from": session["user"], "via": WORKER}, to=room)
        return {"worker": WORKER}

    async def on_stream(self, sid: str, _id: str | None = None) -> dict:
        user = (await self.get_session(sid))["user"]
        number = next(streams)
        room = sid if number % 2 else f"user:{user}"
        for index in range(4):
            part = {"run": f"{WORKER}:{number}", "index": index, "user": user}
            await sio.emit("part", part, to=room, namespace=self.namespace, direct=index < 3)
            if index == 0:
                await sio.drain(sid, self.namespace)
        return {"worker": WORKER}

    async def on_join(self, sid: str, room: str) -> dict:
        ack = await self.count_call(sid, changes_rooms=room not in self.rooms(sid))
        await self.enter_room(sid, room)
        return ack

    async def on_leave(self, sid: str, room: str) -> dict:
        ack = await self.count_call(sid, changes_rooms=room in self.rooms(sid))
        await self.leave_room(sid, room)
        return ack

    async def on_disconnect(self, sid: str, reason: str) -> None:
        mark(sid, "offline", reason=reason)
        if sid in series:
            series[sid] = (series[sid][0], itertools.islice(series[sid][1], 24))
        session = await self.get_session(sid)
        await self.emit("left", session["user"], to="busy")


async def page(scope: dict, _receive: Callable, send: Callable) -> None:
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": WORKER.encode()})


async def tick() -> None:
    numbers = itertools.count(1)
    while await asyncio.sleep(0.25, result=True):
        if os.path.exists("ticking"):  # noqa: ASYNC240 (another process starts and stops the ticks)
            await sio.emit("tick", {"process": WORKER, "number": next(numbers)}, to="busy", namespace=NAMESPACE)
            await tick_sockets()


async def tick_sockets() -> None:
    for sid, (name, numbers) in [*series.items()]:
        if number := next(numbers, 0):
            await sio.emit("tick", {"process": name, "number": number}, to=sid, namespace=NAMESPACE)
        elif series[sid][0] == name:
            del series[sid]


def start_ticks() -> None:
    sio.start_background_task(tick)


sio = socketio.AsyncServer(async_mode="asgi")
sio.register_namespace(Chat(NAMESPACE))
uvicorn.run(socketio.ASGIApp(sio, page, on_startup=start_ticks), port=int(os.environ["PORT"]), log_level="warning")
