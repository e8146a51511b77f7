"""An application for python-socketio, with the events of the relay. Only `install()` and streams need Flotilla."""

import flotilla_socketio

flotilla_socketio.install()

import itertools  # noqa: E402
import os  # noqa: E402
from collections.abc import Callable  # noqa: E402
from urllib.parse import parse_qsl  # noqa: E402

import socketio  # noqa: E402
import uvicorn  # noqa: E402

WORKER = os.environ["FLOTILLA_WORKER_NAME"]
streams = itertools.count()


class Chat(socketio.AsyncNamespace):
    async def on_connect(self, sid: str, environ: dict, auth: dict | None = None) -> None:
        query = dict(parse_qsl(environ["QUERY_STRING"]))
        await self.save_session(sid, {"user": query["user"]})
        if "token" not in (auth or {}):
            await self.enter_room(sid, query["team"])
            await self.enter_room(sid, f"user:{query['user']}")
        await self.emit("joined", query["user"], to="busy")

    async def on_echo(self, _sid: str, _id: str | None = None) -> dict:
        return {"worker": WORKER}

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
        await self.enter_room(sid, room)
        return {"worker": WORKER}

    async def on_leave(self, sid: str, room: str) -> dict:
        await self.leave_room(sid, room)
        return {"worker": WORKER}

    async def on_disconnect(self, sid: str, _reason: str) -> None:
        session = await self.get_session(sid)
        await self.emit("left", session["user"], to="busy")


async def page(scope: dict, _receive: Callable, send: Callable) -> None:
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": WORKER.encode()})


sio = socketio.AsyncServer(async_mode="asgi")
sio.register_namespace(Chat(os.environ["NAMESPACE"]))
uvicorn.run(socketio.ASGIApp(sio, page), port=int(os.environ["PORT"]), log_level="warning")
