"""Flask's `session` in handlers: the application's keys belong to the connection, and a token's keys to its socket."""

import copy
from collections.abc import Iterator
from typing import Any

import flask
import flask_socketio  # type: ignore[import-untyped]
from flask.sessions import SessionMixin

from ..sockets.socket import FLASK_WRITTEN, Socket
from .sessions import Session, digests_of

# The key of `environ` for the socket whose session in the cluster has filled the session of the connection.
FIRST_SOCKET = "flotilla.first_socket"


def open_session(socket: Socket) -> None:
    """Does what Flask-SocketIO does before the first handler of a connection, and adds the cluster's session."""
    environ = socket.environ
    first = environ.setdefault(FIRST_SOCKET, socket)
    environ.setdefault(FLASK_WRITTEN, {})
    if "saved_session" not in environ:
        with environ["flask.app"].request_context(environ):
            cookie_session = dict(flask.session)
        environ["saved_session"] = flask_socketio._ManagedSession(cookie_session | copy.deepcopy(socket.shared.values))
        return
    if first.shared is not socket.shared:
        socket.environ = environ | {"saved_session": FurtherSession(environ["saved_session"], first, socket)}
    socket.flask_digests = digests_of(socket.environ["saved_session"])


class FurtherSession(SessionMixin):
    """The session of the connection, with the given keys of this socket in place of those of the first socket."""

    def __init__(self, common: Session, first: Socket, socket: Socket) -> None:
        self._common = common
        self._sockets = (first, socket)
        self._own = copy.deepcopy(socket.shared.values)

    def _place(self, key: str) -> Session:
        is_own = key in self._own or any(socket.is_given(key) for socket in self._sockets)
        return self._own if is_own else self._common

    def __getitem__(self, key: str) -> Any:
        return self._place(key)[key]

    def __setitem__(self, key: str, value: Any) -> None:
        self._place(key)[key] = value

    def __delitem__(self, key: str) -> None:
        del self._place(key)[key]

    def __iter__(self) -> Iterator[str]:
        return iter([key for key in self._common | self._own if key in self._place(key)])

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def copy(self) -> Session:
        return dict(self)
