"""Uses each public member of python-socketio's servers and of Flask-SocketIO."""

import asyncio
import inspect
import logging
import os
import sys

import flask
import flask_socketio
import socketio

import flotilla_socketio
import flotilla_socketio.flask

# These register handlers, serve HTTP or concern only the process. The tests of the launchers and of jobs use them.
SETUP = {
    *("attach", "handle_request", "init_app", "run", "shutdown", "stop", "test_client"),
    *("event", "on", "on_error", "on_error_default", "on_event", "on_namespace", "register_namespace"),
    *("is_asyncio_based", "reason", "reserved_events", "sleep", "start_background_task"),
}
SERVER = {
    "emit": lambda: sio.emit("emit"),
    "send": lambda: sio.send("send"),
    "call": lambda: sio.call("call", to="s1"),
    "enter_room": lambda: sio.enter_room("s1", "deck"),
    "rooms": lambda: sio.rooms("s1"),
    "manager.get_participants": lambda: [*sio.manager.get_participants("/", "deck")],
    "leave_room": lambda: sio.leave_room("s1", "deck"),
    "close_room": lambda: sio.close_room("deck"),
    "save_session": lambda: sio.save_session("s1", {"user": "ann"}),
    "get_session": lambda: sio.get_session("s1"),
    "session": lambda: getattr(sio.session("s1"), "__aenter__" if sio.is_asyncio_based() else "__enter__")(),
    "get_environ": lambda: sio.get_environ("s1")["REMOTE_ADDR"],
    "transport": lambda: sio.transport("s1"),
    "disconnect": lambda: sio.disconnect("far"),
    "disconnect with ignore_queue": lambda: sio.disconnect("far", ignore_queue=True),
    "instrument": lambda: sio.instrument(auth=False),
    "manager.emit": lambda: sio.manager.emit("emit", None, "/"),
    "manager.enter_room": lambda: sio.manager.enter_room("s1", "/", "deck"),
    "manager.leave_room": lambda: sio.manager.leave_room("s1", "/", "deck"),
    "manager.close_room": lambda: sio.manager.close_room("deck", "/"),
    "manager.disconnect": lambda: sio.manager.disconnect("far", "/"),
}
# Each of these calls the method of the extension, if there is one, and that calls the server.
FLASK = {
    "emit": lambda: flotilla_socketio.flask.emit("emit", broadcast=True),
    "send": lambda: flotilla_socketio.flask.send("send", broadcast=True),
    "call": lambda: flask_socketio.call("call"),
    "enter_room": lambda: flask_socketio.join_room("deck"),
    "rooms": flask_socketio.rooms,
    "leave_room": lambda: flask_socketio.leave_room("deck"),
    "close_room": lambda: flask_socketio.close_room("deck"),
    "disconnect": lambda: flask_socketio.disconnect("far"),
}

functions = inspect.getmembers(flask_socketio, inspect.isfunction)
names = {name for name, function in functions if function.__module__ == "flask_socketio"} - {"join_room"}
names |= {name for kind in (socketio.Server, socketio.AsyncServer, flask_socketio.SocketIO) for name in dir(kind)}
if unknown := {name for name in names if name[0] != "_"} - SETUP - {*SERVER}:
    sys.exit(f"untested members: {unknown}")

warnings = []
logging.getLogger("flotilla_socketio").addFilter(warnings.append)


def use(name):
    warnings.clear()
    return (SERVER | FLASK)[name](), bool(warnings)


async def use_with_asyncio(_sid, name):
    warnings.clear()
    result = SERVER[name]()
    return await result if inspect.iscoroutine(result) else result, bool(warnings)


async def serve():
    await sio.start()
    await asyncio.Event().wait()


if os.environ["MODE"] == "asgi":
    sio = flotilla_socketio.AsyncServer(async_mode="asgi")
    sio.on("use", use_with_asyncio)
    asyncio.run(serve())
else:
    extension = flotilla_socketio.flask.SocketIO(flask.Flask("members"), async_mode="threading")
    extension.on_event("use", use)
    sio = extension.server
    sio.start()
    sio.eio.create_event().wait()
