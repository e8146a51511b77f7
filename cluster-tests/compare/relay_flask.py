"""The application of relay.py on Flask-SocketIO. The arguments are `threading` or `gevent`, and the port."""

import sys

if sys.argv[1] == "gevent":
    from gevent import monkey  # type: ignore[import-untyped]

    monkey.patch_all()

import importlib
import logging
import os
import time

from flask import Flask

socketio = importlib.import_module("flotilla_socketio.flask" if "FLOTILLA_URL" in os.environ else "flask_socketio")
app = Flask(__name__)
sio = socketio.SocketIO(app, async_mode=sys.argv[1], message_queue=os.environ.get("REDIS_URL"))


def wait() -> None:
    """Stands for a handler with ten queries."""
    for _ in range(10):
        time.sleep(0.003)


sio.on_event("echo", lambda *args: args)
sio.on_event("join", socketio.join_room)
sio.on_event("leave", socketio.leave_room)
sio.on_event("wait", wait)
for event in "room", "dm":
    sio.on_event(event, lambda to, data: sio.emit("msg", data, to=to))

logging.getLogger("werkzeug").disabled = True
options = {"allow_unsafe_werkzeug": True} if sys.argv[1] == "threading" else {}
sio.run(app, host="127.0.0.1", port=int(sys.argv[2]), **options)
