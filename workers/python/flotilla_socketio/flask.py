"""Flask-SocketIO with its clients on a cluster: `from flotilla_socketio.flask import SocketIO, emit`."""

from typing import Any

import flask
import flask_socketio  # type: ignore[import-untyped]
from flask_socketio import (
    ConnectionRefusedError,
    Namespace,
    call,
    close_room,
    disconnect,
    emit,
    join_room,
    leave_room,
    rooms,
    send,
)

import flotilla_socketio

from .environ import Environ

__all__ = [
    "ConnectionRefusedError",
    "Namespace",
    "SocketIO",
    "call",
    "close_room",
    "disconnect",
    "emit",
    "join_room",
    "leave_room",
    "rooms",
    "send",
]


def __getattr__(name: str) -> Any:
    return getattr(flask_socketio, name)


def open_session(environ: Environ) -> None:
    """Does what Flask-SocketIO does before the first handler of a connection."""
    if "saved_session" not in environ:
        with environ["flask.app"].request_context(environ):
            environ["saved_session"] = flask_socketio._ManagedSession(flask.session)


class SocketIO(flask_socketio.SocketIO):  # type: ignore[misc]
    def init_app(self, app: flask.Flask | None, **options: Any) -> None:
        # Flask-SocketIO has no option for the classes of its server and its message queue.
        original, flask_socketio.socketio = flask_socketio.socketio, flotilla_socketio
        try:
            super().init_app(app, **options)
        finally:
            flask_socketio.socketio = original
        if app is None or not self.server.bridge:
            return
        self.server.bridge.registry.extra_environ["flask.app"] = app
        self.server.bridge.open_flask_session = open_session
        app.before_request(self.server.start)
