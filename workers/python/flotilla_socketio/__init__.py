"""python-socketio with its clients on a Flotilla cluster: `import flotilla_socketio as socketio`."""

import importlib
import importlib.util
from typing import Any

try:
    import socketio  # type: ignore[import-untyped]
except ModuleNotFoundError as error:
    error.add_note("flotilla_socketio needs python-socketio. Install flotilla-worker with its extra [socketio]")
    raise

from flotilla_worker import (
    AsyncEmitter,
    ClusterError,
    ConfigurationError,
    Emitter,
    PresenceEvent,
    PushError,
    RoomMember,
    worker_name,
)

from . import settings
from .async_server import ASGIApp, AsyncServer
from .queues import MANAGERS
from .threaded_server import Server, WSGIApp

__all__ = [
    "ASGIApp",
    "AsyncEmitter",
    "AsyncServer",
    "ClusterError",
    "ConfigurationError",
    "Emitter",
    "PresenceEvent",
    "PushError",
    "RoomMember",
    "Server",
    "WSGIApp",
    "install",
    "worker_name",
]


def __getattr__(name: str) -> Any:
    return MANAGERS.get(name) or getattr(socketio, name)


def install() -> None:
    """Puts these classes into python-socketio and Flask-SocketIO. Call it before a framework imports them.

    Frameworks keep the state of their clients in memory. So the default of FLOTILLA_HANDOVER becomes `reconnect`.
    """
    settings.default_handover = "reconnect"
    for replacement in (ASGIApp, AsyncServer, Server, WSGIApp, *MANAGERS.values()):
        setattr(socketio, replacement.__name__, replacement)
    if importlib.util.find_spec("flask_socketio"):
        flask = importlib.import_module(".flask", __name__)
        vars(flask.flask_socketio).update({name: getattr(flask, name) for name in flask.__all__})
