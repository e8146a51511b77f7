"""A `connect` that does what `auth` says. MODE is "worker", "threading" for python-socketio, or "flask"."""

import asyncio
import os
import threading

MODE = os.environ["MODE"]

if MODE == "worker":
    from flotilla_worker import RefusedError, Worker

    worker = Worker()

    @worker.on("connect")
    async def check(socket):
        socket.emit("hello", socket.auth)
        match socket.auth.get("does"):
            case "refuse":
                raise RefusedError("banned")
            case "fail":
                raise ConnectionError
            case "disconnect":
                socket.disconnect()
            case "wait":
                await asyncio.Event().wait()
            case "note":
                socket.data = {"was_recovered": socket.recovered}

    worker.on("recovered")(lambda socket: (socket.data, socket.recovered))

    asyncio.run(worker.run())
elif MODE == "flask":
    import flask

    from flotilla_socketio.flask import SocketIO

    extension = SocketIO(flask.Flask("logins"), async_mode="threading")
    extension.on_event("session", lambda values: flask.session.update(values) or dict(flask.session), "*")
    extension.server.namespaces = "*"
    extension.server.start()
    threading.Event().wait()
else:
    import flotilla_socketio as socketio

    sio = socketio.Server(async_mode=MODE, namespaces="*")
    sio.on("connect", lambda _sid, _environ: None, "/short")

    @sio.event
    def connect(sid, _environ, auth):
        sio.emit("hello", auth or {}, to=sid)
        match (auth or {}).get("does"):
            case "refuse":
                return False
            case "fail":
                raise ConnectionError
            case "disconnect":
                sio.disconnect(sid)
            case "wait":
                threading.Event().wait()

    @sio.on("session", namespace="*")
    def update(namespace, sid, values):
        with sio.session(sid, namespace) as session:
            session.update(values)
            return session

    sio.start()
    threading.Event().wait()
