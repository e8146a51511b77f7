"""python-socketio with its clients on a Flotilla cluster: `import flotilla_socketio as socketio`."""

import gc
import importlib
import sys
from collections.abc import Callable
from typing import Any

# `python -m flotilla_socketio` only starts a command, and needs none of the imports below.
if sys.argv[:1] == ["-m"] and sys.orig_argv[-len(sys.argv)] == __name__:
    from .__main__ import main

    main(sys.argv[1:])
    sys.exit()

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

from . import patching, settings
from .adapters.queues import MANAGERS
from .async_server import ASGIApp, AsyncServer
from .base_server import BaseServer
from .process.launch import COMMAND, launch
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


def _is_plain_server(kind: type) -> bool:
    return issubclass(kind, socketio.base_server.BaseServer) and not issubclass(kind, BaseServer)


def _noting_plain_servers(original: Callable[..., None]) -> Callable[..., None]:
    def initialize(server: object, *args: object, **options: object) -> None:
        launch.has_plain_server |= _is_plain_server(type(server))
        original(server, *args, **options)

    return initialize


def install() -> None:
    """Puts these classes into python-socketio and Flask-SocketIO. Call it before a framework imports them."""
    if settings.has_cluster():
        if any(_is_plain_server(kind) for kind in set(map(type, gc.get_objects()))):
            settings.log.warning(
                "install() was called after a Socket.IO server was created, so that server takes no clients "
                "of the cluster. Put `%s` before the command that starts the application",
                COMMAND,
            )
        else:
            patching.wrap("socketio.base_server", "BaseServer.__init__", _noting_plain_servers)
            launch.expect_server()
    for replacement in (ASGIApp, AsyncServer, Server, WSGIApp, *MANAGERS.values()):
        setattr(socketio, replacement.__name__, replacement)
    patching.after_import("flask_socketio", _install_for_flask)


def _install_for_flask() -> None:
    # That module may itself be importing Flask-SocketIO.
    flask = importlib.import_module(".flask", __name__)
    if hasattr(flask, "install"):
        flask.install()
    else:
        vars(flask).update(_installs_itself=True)


launch.guard_start()
# The command's hook asks for this if it has only started with the import of python-socketio above.
if globals().get("_installs_itself"):
    install()
