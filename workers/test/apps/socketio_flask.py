"""An application of Flask-SocketIO. WEB_SERVER is "threads", "gevent" (not patched) or "gunicorn" (patched)."""

import json
import logging
import multiprocessing
import os
import socket
import time

from flask import Flask, request, session

from flotilla_socketio import ConfigurationError
from flotilla_socketio.flask import ConnectionRefusedError, SocketIO, emit, join_room, leave_room

logging.basicConfig(format="%(message)s")
logging.getLogger("flotilla_socketio").setLevel(logging.INFO)
logging.getLogger("werkzeug").setLevel(logging.ERROR)
WEB_SERVER = os.environ["WEB_SERVER"]
OPTIONS = json.loads(os.environ.get("OPTIONS", "{}"))

app = Flask(__name__)
app.secret_key = "key-of-the-test"
mode = "threading" if WEB_SERVER == "threads" else "gevent"
socketio = SocketIO(app, async_mode=mode, path="/live/socket.io", **OPTIONS)
proceed = socketio.server.eio.create_event()


@socketio.event
def connect(auth):
    auth = auth or {}
    if auth.get("banned") or auth.get("token") == os.environ.get("EXPIRED_TOKEN", ""):
        raise ConnectionRefusedError("banned", {"days": 3})
    session.update(count=0, guest=True, lock=object(), query=request.query_string.decode())
    if "team" in auth:
        session["team"] = auth["team"]
    join_room("lobby")
    emit("hello", to="lobby", include_self=bool(auth.get("greet")))


@socketio.event
def disconnect(reason="no reason"):
    emit("left", reason, broadcast=True)


@socketio.event
def enter():
    join_room("all")
    return os.getpid()


@socketio.event
def count(number):
    room = f"{request.sid}/{number}"
    session["count"] += 1
    emit("own", number)
    if os.environ.get("WITHOUT_JOINS"):
        emit("room", number)
    else:
        join_room(room)
        emit("room", number, to=room)
        leave_room(room)
        emit("stray", number, to=room)
    emit("all", (request.sid, number), to="all")
    return session["count"], os.getpid()


@socketio.on("echo")
@socketio.on("echo", namespace="/other")
def echo(value):
    return value


@socketio.on("call")
def call(method, args, options):
    try:
        if method == "emit":
            return emit(*args, broadcast=True, **options)
        return getattr(socketio.server, method)(*args, **options)
    except (TypeError, ValueError, ConfigurationError) as error:
        return repr(error)


@socketio.on("session")
def show_session():
    return {key: value for key, value in session.items() if key != "lock"}, "lock" in session


@socketio.on("log in")
def log_in(values, filter_then=None):
    session.pop("guest", None)
    session.update(values)
    if filter_then:
        emit("selected", session=filter_then)


@socketio.on("log out")
def log_out(key):
    del session[key]


@socketio.on("end a child")
def end_child():
    context = multiprocessing.get_context("fork")
    has_started = context.Event()
    child = context.Process(target=lambda: (has_started.set(), time.sleep(60)))
    child.start()
    has_started.wait()
    child.terminate()
    child.join()


@socketio.on("no number")
def no_number():
    return [float("nan"), "NaN"]


@socketio.on("wait")
def wait():
    emit("waiting")
    proceed.wait()
    return os.getpid()


@socketio.on("wait until the handover")
def wait_until_handover():
    emit("waiting")
    while not socketio.server._uplink.is_stopping:
        socketio.sleep(0.01)
    socketio.sleep(0.05)
    return os.getpid()


@socketio.on("proceed")
def let_proceed():
    proceed.set()


@app.get("/proceed")
def proceed_by_request():
    proceed.set()
    socketio.emit("from a request")
    return ""


if __name__ == "__main__":
    listener = socket.create_server(("127.0.0.1", 0))
    print(f"port {listener.getsockname()[1]}", flush=True)

if WEB_SERVER == "threads":
    from werkzeug.serving import make_server

    make_server("127.0.0.1", 0, app, threaded=True, fd=listener.fileno()).serve_forever()
elif WEB_SERVER == "gevent":
    import gevent.pywsgi
    import gevent.socket

    gevent.pywsgi.WSGIServer(gevent.socket.socket(fileno=listener.detach()), app, log=None).serve_forever()
