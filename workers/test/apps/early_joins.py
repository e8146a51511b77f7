"""Does what `early-joins.js` does. KIND is "asyncio", "threading" or "gevent"."""

import os

if os.environ["KIND"] == "gevent":
    from gevent import monkey

    monkey.patch_all()

import asyncio
import json
import socket
import time
from pathlib import Path
from typing import Any

if os.environ.get("FLOTILLA_URL"):
    import flotilla_socketio

    flotilla_socketio.install()

import socketio

KIND, REDIS = os.environ["KIND"], os.environ.get("REDIS")
OPTIONS = {"always_connect": "ALWAYS_CONNECT" in os.environ}
jobs = socket.create_connection(("127.0.0.1", int(os.environ["JOBS"])))
jobs.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def start_job(sid: str, job: dict[str, Any]) -> None:
    jobs.sendall(json.dumps({**job, "id": sid}).encode() + b"\n")
    while job.get("untilFile") and not os.path.exists(job["untilFile"]):
        time.sleep(0.001)


def finish_job(job: dict[str, Any]) -> None:
    if job.get("untilFile"):
        Path(job["untilFile"]).touch()


async def run_asyncio() -> None:
    from aiohttp import web

    sio = socketio.AsyncServer(
        client_manager=REDIS and socketio.AsyncRedisManager(REDIS), async_mode="aiohttp", **OPTIONS
    )

    @sio.event
    async def connect(sid: str, _environ: object, auth: dict[str, Any] | None = None) -> None:
        if user := (auth or {}).get("user"):
            if OPTIONS["always_connect"]:
                await sio.enter_room(sid, "lobby")
                time.sleep(0.02)  # noqa: ASYNC251
            await sio.enter_room(sid, user)

    @sio.event
    async def join(sid: str, room: str) -> None:
        await sio.enter_room(sid, room)

    @sio.event
    async def job(sid: str, job: dict[str, Any]) -> None:
        if job.get("announces"):
            await sio.emit("announcement", job["room"], to=job["room"])
        await (sio.enter_room if job["change"] == "join" else sio.leave_room)(sid, job["room"])
        start_job(sid, job)

    sio.attach(app := web.Application())
    await (runner := web.AppRunner(app)).setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    print("port", runner.addresses[0][1], flush=True)
    reader, _writer = await asyncio.open_connection(sock=jobs)
    async for line in reader:
        due = json.loads(line)
        await sio.emit("news", due["room"], to=due["room"])
        await sio.emit("end", due["room"], to=due["id"])
        finish_job(due)


def run_blocking() -> None:
    sio = socketio.Server(client_manager=REDIS and socketio.RedisManager(REDIS), async_mode=KIND, **OPTIONS)

    @sio.event
    def connect(sid: str, _environ: object, auth: dict[str, Any] | None = None) -> None:
        if user := (auth or {}).get("user"):
            if OPTIONS["always_connect"]:
                sio.enter_room(sid, "lobby")
                busy_until = time.monotonic() + 0.02
                while time.monotonic() < busy_until:
                    pass
            sio.enter_room(sid, user)

    @sio.event
    def job(sid: str, job: dict[str, Any]) -> None:
        if job.get("announces"):
            sio.emit("announcement", job["room"], to=job["room"])
        (sio.enter_room if job["change"] == "join" else sio.leave_room)(sid, job["room"])
        start_job(sid, job)

    def run_jobs() -> None:
        for line in jobs.makefile():
            due = json.loads(line)
            sio.emit("news", due["room"], to=due["room"])
            sio.emit("end", due["room"], to=due["id"])
            finish_job(due)

    sio.on("join", sio.enter_room)
    sio.start_background_task(run_jobs)
    if KIND == "gevent":
        from gevent.pywsgi import WSGIServer

        server = WSGIServer(("127.0.0.1", 0), socketio.WSGIApp(sio), log=None)
        server.start()
    else:
        from werkzeug.serving import make_server

        server = make_server("127.0.0.1", 0, socketio.WSGIApp(sio), threaded=True)
    print("port", server.server_port, flush=True)
    server.serve_forever()


if KIND == "asyncio":
    asyncio.run(run_asyncio())
else:
    run_blocking()
