"""The Python applications of the table. `auth["acts"]` names the handler that causes one effect of each kind."""

import asyncio
import contextlib
import os
from collections import defaultdict

reasons = defaultdict(list)


async def decide(auth, refusal):
    if auth.get("verdict") == "never":
        await asyncio.Event().wait()
    if auth.get("verdict") == "refuse":
        raise refusal("refused")


async def run_worker():
    from flotilla_worker import RefusedError, Worker

    worker = Worker()
    sockets = {}

    def act(socket, place):
        if socket.auth.get("acts") == place:
            socket.emit(f"reply@{socket.id}")
            worker.emit(f"broadcast@{socket.id}")
            socket.join(f"join@{socket.id}")
            socket.set_session(mark=f"session@{socket.id}")
            worker.sockets_join(f"others@{socket.id}", to="others")

    @worker.on("connect")
    async def connect(socket):
        sockets.setdefault(socket.id, socket)
        act(socket, "check")
        await decide(socket.auth, RefusedError)

    @worker.on("disconnect")
    def disconnect(socket, reason):
        reasons[socket.id].append(reason)
        act(socket, "disconnect")

    worker.on("connection")(lambda socket: act(socket, "connection"))
    worker.on("act")(lambda _socket, sid: act(sockets[sid], "event"))
    worker.on("leave")(lambda socket: socket.disconnect())
    worker.on("reasons")(lambda _socket, sid: reasons[sid])
    await worker.run()


async def run_socketio():
    import flotilla_socketio as socketio

    sio = socketio.AsyncServer(async_mode="asgi")
    places = {}

    async def act(sid, *wanted):
        if places[sid] in wanted:
            await sio.emit(f"reply@{sid}", to=sid)
            await sio.emit(f"broadcast@{sid}")
            await sio.enter_room(sid, f"join@{sid}")
            with contextlib.suppress(KeyError):
                await sio.save_session(sid, {"mark": f"session@{sid}"})
            await sio.enter_room("others", f"others@{sid}")

    @sio.event
    async def connect(sid, _environ, auth):
        auth = auth or {}
        places.setdefault(sid, auth.get("acts"))
        await act(sid, "check", "connection")
        await decide(auth, socketio.exceptions.ConnectionRefusedError)

    @sio.event
    async def disconnect(sid, reason):
        reasons[sid].append(reason)
        await act(sid, "disconnect")

    @sio.on("act")
    async def act_for(_sid, sid):
        await act(sid, "event")

    sio.on("leave", sio.disconnect)
    sio.on("reasons", lambda _sid, sid: reasons[sid])
    await sio.start()
    await asyncio.Event().wait()


asyncio.run(run_worker() if os.environ["LIBRARY"] == "worker" else run_socketio())
