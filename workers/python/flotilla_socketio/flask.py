"""Flask-SocketIO with its clients on a cluster: `from flotilla_socketio.flask import SocketIO, emit`."""

from collections.abc import Callable
from typing import Any

import flask
import flask_socketio  # type: ignore[import-untyped]
from flask_socketio import (
    ConnectionRefusedError,
    Namespace,
    call,
    close_room,
    disconnect,
    join_room,
    leave_room,
    rooms,
)
from flask_socketio import emit as original_emit
from flask_socketio import send as original_send

import flotilla_socketio
from flotilla_worker.calls.members import RoomMember
from flotilla_worker.calls.presence import P, PresenceEvent, PresenceHandler, check_handler
from flotilla_worker.data.session import Filter
from flotilla_worker.emitter.batch import Batch

from .data.flask_sessions import open_session
from .handshakes import fronts
from .handshakes.environ import Environ
from .threaded_server import is_test_request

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


def emit(event: str, *args: Any, session: Filter | None = None, direct: bool = False, **options: Any) -> Any:
    """With `session`, emits to all clients that the filter selects, and not to the sender alone.

    For `direct`, see `Server.emit`.
    """
    if session is None and not direct:
        return original_emit(event, *args, **options)
    # The function of Flask-SocketIO passes on only the options that it knows.
    if session is None and not (options.get("to") or options.get("room") is not None or options.get("broadcast")):
        options["to"] = flask.request.sid  # type: ignore[attr-defined]
    return flask.current_app.extensions["socketio"].emit(
        event, *args, session=session, direct=direct, **to_all(options)
    )


def send(message: Any, *, session: Filter | None = None, direct: bool = False, **options: Any) -> Any:
    if session is None and not direct:
        return original_send(message, **options)
    event = "json" if options.pop("json", False) else "message"
    return emit(event, message, session=session, direct=direct, **options)


def to_all(options: dict[str, Any]) -> dict[str, Any]:
    options.pop("broadcast", None)
    return options if "namespace" in options else options | {"namespace": getattr(flask.request, "namespace", "/")}


def mark_test_requests(app: flask.Flask, server: Any) -> None:
    """Wraps `app.test_client`, because no header could tell its requests from those of the network."""
    create_client = app.test_client

    def test_client(*args: Any, **options: Any) -> Any:
        client = create_client(*args, **options)
        run = client.run_wsgi_app

        def run_as_test(*args: Any, **options: Any) -> Any:
            # Without `testing`, the application may call its own views in production, and those emit as jobs do.
            if app.testing and not server._is_serving:
                server._leave_cluster()
            token = is_test_request.set(True)
            try:
                return run(*args, **options)
            finally:
                is_test_request.reset(token)

        client.run_wsgi_app = run_as_test  # type: ignore[method-assign]
        return client

    app.test_client = test_client  # type: ignore[method-assign]


class SocketIO(flask_socketio.SocketIO):  # type: ignore[misc]
    _presence_handler: PresenceHandler | None = None
    _flask_app: flask.Flask | None = None

    def init_app(self, app: flask.Flask | None, **options: Any) -> None:
        # Flask-SocketIO has no option for the classes of its server and its message queue.
        original, flask_socketio.socketio = flask_socketio.socketio, flotilla_socketio
        try:
            super().init_app(app, **options)
        finally:
            flask_socketio.socketio = original
        self._flask_app = app
        self._register_presence()
        if app is None or not self.server.bridge:
            return
        self.server.bridge.handshakes.extra_environ["flask.app"] = app
        # Flask-SocketIO keeps one session for all namespaces of a connection.
        self.server.bridge.nodes.extras["separate_sessions"] = False
        if self.manage_session:
            self.server.bridge.open_flask_session = open_session
        mark_test_requests(app, self.server)
        app.before_request(self.server._start)
        inner, own_path = app.wsgi_app, self.sockio_mw.engineio_path

        def front(environ: Environ, start_response: Callable[..., Any]) -> Any:
            answer = fronts.serve_wsgi(self.server, own_path, environ, start_response) if self.server.bridge else None
            return inner(environ, start_response) if answer is None else answer

        app.wsgi_app = front  # type: ignore[method-assign]

    def on_presence(self, handler: P) -> P:
        """See `Server.on_presence`. The function runs in the application's context. This works before `init_app`."""
        check_handler(handler, can_await=False)
        self._presence_handler = handler
        self._register_presence()
        return handler

    def _register_presence(self) -> None:
        if not ((app := self._flask_app) and (handler := self._presence_handler)):
            return

        def handle(events: list[PresenceEvent]) -> object:
            with app.app_context():
                return handler(events)

        self.server.on_presence(handle)

    def drain(self, sid: str, namespace: str | None = None, *, timeout: float | None = None) -> bool:
        """See `Server.drain`. As for `emit` of this class, the default is the main namespace."""
        return self.server.drain(sid, namespace, timeout=timeout)  # type: ignore[no-any-return]

    def batch(self) -> Batch:
        """See `Emitter.batch`."""
        return Batch()

    def confirm_rooms(self) -> None:
        """See `Server.confirm_rooms`."""
        self.server.confirm_rooms()

    def members(
        self, to: Any = None, room: Any = None, namespace: str | None = None, **options: Any
    ) -> list[RoomMember]:
        """See `Server.members`. As for `emit` of this class, the default is the main namespace."""
        return self.server.members(to, room, namespace, **options)  # type: ignore[no-any-return]

    def is_active(self) -> bool:
        """See `Server.is_active`."""
        return self.server is not None and self.server.is_active()

    def epoch(self, sid: str, namespace: str | None = None) -> int | None:
        """See `Server.epoch`."""
        return self.server.epoch(sid, namespace)  # type: ignore[no-any-return]


def install() -> None:
    vars(flask_socketio).update({name: globals()[name] for name in __all__})


if globals().get("_installs_itself"):
    install()
