"""The application for `lib/load.mjs` and `python.test.mjs`."""

import asyncio
import datetime
import inspect
import os
import threading

from flotilla_worker import ClusterError, ConfigurationError, RefusedError, Socket, Worker

worker = Worker()


@worker.on("connect")
async def check(socket):
    await asyncio.sleep(0.001)
    if socket.auth.get("banned"):
        raise RefusedError("banned", {"days": 3})
    if socket.auth.get("token") == os.environ.get("EXPIRED_TOKEN", ""):
        raise RefusedError("expired")
    if socket.auth.get("database") == "down":
        raise TimeoutError("the database is down")
    if socket.auth.get("database") == "misused":
        raise KeyError("user")
    if "team" in socket.auth:
        socket.set_session(team=socket.auth["team"])


@worker.on("enter")
def enter(socket):
    socket.join("all")
    return os.getpid()


@worker.on("count")
async def count(socket, number):
    room = f"{socket.id}/{number}"
    socket.data["count"] = socket.data.get("count", 0) + 1
    socket.emit("own", number)
    socket.join(room)
    worker.emit("room", number, to=room)
    socket.leave(room)
    worker.emit("stray", number, to=room)
    worker.emit("all", socket.id, number, to="all")
    return socket.data["count"], os.getpid()


@worker.on("echo")
@worker.on("echo", namespace="/other")
def echo(_socket, value):
    return value


@worker.on("ask me")
async def ask(socket, value):
    return await socket.call("question", value)


@worker.on("ask too much")
async def ask_too_much(socket: Socket, size: int) -> None:
    try:
        await socket.call("question", "x" * size)
    except ClusterError as error:
        socket.emit("refused", error.code)


@worker.on("list users")
async def list_users(socket):
    socket.emit("listing")
    worker.emit("users", sorted(row["id"] for row in await worker.fetch_sockets()))


@worker.on("kick me")
def kick(socket):
    socket.disconnect()


@worker.on("emit from a thread")
def emit_from_thread(socket):
    threading.Timer(0.05, socket.emit, ["from a thread"]).start()


@worker.on("spoil data")
async def spoil_data(socket):
    socket.data["time"] = datetime.datetime.now()
    return "spoilt"


@worker.on("join")
def join(socket, rooms):
    socket.join(rooms)
    worker.emit("joined", to=dict.fromkeys(rooms).keys())
    return sorted(socket.rooms - {socket.id})


@worker.on("exit")
def exit_process(_socket):
    raise SystemExit(7)


@worker.on("session")
def show_session(socket):
    return dict(socket.session)


@worker.on("log in")
def log_in(socket, values, filter_then=None):
    socket.set_session(**values)
    if filter_then:
        worker.emit("selected", session=filter_then)
    return dict(socket.session)


@worker.on("log out")
def log_out(socket, key):
    socket.remove_session(key)


@worker.on("call")
async def call(_socket, method, args, options):
    try:
        result = getattr(worker, method)(*args, **options)
        return await result if inspect.isawaitable(result) else result
    except (TypeError, ValueError, ConfigurationError) as error:
        return repr(error)


@worker.on("disconnect")
def left(_socket, reason):
    worker.emit("left", reason)


async def main():
    linked = asyncio.create_task(worker.linked.wait())
    linked.add_done_callback(lambda task: task.cancelled() or print("ready", flush=True))
    await worker.run()


asyncio.run(main())
