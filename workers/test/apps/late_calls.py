"""The counterpart of late-calls.js. MODE is "worker", "flask", or an `async_mode` of python-socketio."""

import os

MODE = os.environ["MODE"]
if MODE == "gevent":
    from gevent import monkey

    monkey.patch_all()

import asyncio  # noqa: E402
import inspect  # noqa: E402
import signal  # noqa: E402
import time  # noqa: E402

from flotilla_socketio import AsyncServer, Server  # noqa: E402
from flotilla_worker import Worker  # noqa: E402

signals = []
signal.signal(signal.SIGUSR2, lambda *_: signals.append(True))


def say(text):
    os.write(1, f"{text}\n".encode())


async def work(calls, actions):
    say("waiting")
    while not signals:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    for name, argument in calls:
        if inspect.iscoroutine(result := actions[name](argument)):
            await result
    say("called")


async def run_worker():
    worker = Worker()
    worker.on("rooms")(lambda socket: sorted(socket.rooms - {socket.id}))

    @worker.on("work")
    async def begin(socket, calls):
        socket.join("paid", "lobby")
        socket.emit("began")
        actions = {
            "emit": lambda text: socket.emit("said", text),
            "join": socket.join,
            "leave": socket.leave,
            "session": lambda role: socket.set_session(role=role),
            "room": lambda room: worker.emit("said", room, to=room),
            "role": lambda role: worker.emit("said", role, session={"role": role}),
            "disconnect": lambda _: socket.disconnect(),
        }
        await work(calls, actions)

    @worker.on("disconnect")
    def end(socket, _reason):
        socket.leave("lobby")
        say("ended")

    await worker.run()


def actions_of(sio, sid):
    return {
        "emit": lambda text: sio.emit("said", text, to=sid),
        "join": lambda room: sio.enter_room(sid, room),
        "leave": lambda room: sio.leave_room(sid, room),
        "session": lambda role: sio.save_session(sid, {"role": role}),
        "room": lambda room: sio.emit("said", room, to=room),
        "role": lambda role: sio.emit("said", role, session={"role": role}),
        "disconnect": lambda _: sio.disconnect(sid),
    }


async def run_async_server():
    sio = AsyncServer(async_mode="asgi")
    sio.on("rooms", lambda sid: [room for room in sio.rooms(sid) if room != sid])

    @sio.on("work")
    async def begin(sid, calls):
        for room in ("paid", "lobby"):
            await sio.enter_room(sid, room)
        await sio.emit("began", to=sid)
        await work(calls, actions_of(sio, sid))

    @sio.event
    async def disconnect(sid, _reason):
        await sio.leave_room(sid, "lobby")
        (await sio.get_session(sid))["role"] = "offline"
        say("ended")

    await sio.start()
    await asyncio.Event().wait()


def run_server():
    sio = Server(async_mode=MODE)
    sio.on("rooms", lambda sid: [room for room in sio.rooms(sid) if room != sid])

    @sio.on("work")
    def begin(sid, calls):
        for room in ("paid", "lobby"):
            sio.enter_room(sid, room)
        sio.emit("began", to=sid)
        say("waiting")
        while not signals:
            sio.sleep(0.01)
        for name, argument in calls:
            actions_of(sio, sid)[name](argument)
        say("called")

    @sio.event
    def disconnect(sid, _reason):
        sio.leave_room(sid, "lobby")
        say("ended")

    sio.start()
    while True:
        time.sleep(0.01)


def run_flask():
    from flask import Flask, request, session

    from flotilla_socketio.flask import SocketIO, emit, join_room, leave_room, rooms

    socketio = SocketIO(Flask(__name__), async_mode="threading")
    socketio.on_event("rooms", lambda: [room for room in rooms() if room != request.sid])

    @socketio.on("work")
    def begin(calls):
        for room in ("paid", "lobby"):
            join_room(room)
        emit("began")
        actions = actions_of(socketio.server, request.sid) | {
            "emit": lambda text: emit("said", text),
            "join": join_room,
            "leave": leave_room,
            "session": lambda role: session.update(role=role),
        }
        say("waiting")
        while not signals:
            socketio.sleep(0.01)
        for name, argument in calls:
            actions[name](argument)
        say("called")

    @socketio.on("disconnect")
    def disconnect(_reason):
        leave_room("lobby")
        say("ended")

    socketio.server.start()
    while True:
        time.sleep(0.01)


if MODE == "flask":
    run_flask()
elif MODE in ("threading", "gevent"):
    run_server()
else:
    asyncio.run(run_worker() if MODE == "worker" else run_async_server())
