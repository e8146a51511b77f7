"""One client in one namespace, as the link and the application see it."""

import contextvars
from typing import Any

from flotilla_worker.outbox import Outbox
from flotilla_worker.payload import Frame, Payload, to_json
from flotilla_worker.socket import NEW, RECOVERED

from .environ import Environ
from .sessions import Session, keys_of, pack, unpack

# Keys of `socket.data` beside those of the session.
FLASK_SESSION, LAST_CONNECTION = "flotilla:flask", "flotilla:connection"


class Socket:
    def __init__(self, outbox: Outbox, frame: Frame) -> None:
        _, number, connection_number, sid, namespace, stage, auth, connection, rooms, data, *_ = frame
        self.outbox = outbox
        self.number: int = number
        self.connection_number: int = connection_number
        self.sid: str = sid
        self.namespace: str = namespace
        self.stage: int = stage
        self.auth: Any = auth
        self.connection: dict[str, Any] = connection
        self.eio_sid: str = connection["id"]
        self.first_rooms: list[str] = rooms
        # The application's own object for each name of a room: `7` for "7".
        self.rooms: dict[str, object] = {}
        self.environ: Environ = {}
        self.session: Session = {}
        self._data: Session = data or {}
        self._saved_data = to_json(self._data)
        self._keys_at_connect = self._flask_keys_at_connect = frozenset[str]()
        # A client with a `pid` can also come in this stage because it has recovered its socket on a new connection.
        self._can_recover = isinstance(auth, dict) and "pid" in auth
        has_reconnected = self._can_recover and self._data.get(LAST_CONNECTION) != self.eio_sid
        self.is_taken_over: bool = stage == RECOVERED and not has_reconnected
        # The emits of the `connect` handler, until the socket can receive them.
        self.held: list[Payload] | None = [] if stage == NEW else None
        self.has_verdict = False
        # Until the end of the `connect` handler.
        self.is_connecting = True
        # From the end of the `connect` handler to the start of the `disconnect` handler.
        self.is_open = False
        self.has_ended = False

    def send(self, kind: str, *elements: object) -> None:
        self.outbox.send(kind, self.number, *elements)

    def release_held(self) -> None:
        held, self.held = self.held or [], None
        for frame in held:
            self.outbox.write(frame)

    @property
    def flask_session(self) -> Session | None:
        """Flask-SocketIO keeps one session for each connection in its `environ`."""
        return self.environ.get("saved_session")

    @property
    def has_saved_flask_session(self) -> bool:
        return FLASK_SESSION in self._data

    def restore_sessions(self) -> None:
        """Called after the `connect` handler."""
        data = {key: value for key, value in self._data.items() if key not in (FLASK_SESSION, LAST_CONNECTION)}
        self._keys_at_connect = keys_of(self.session)
        unpack(data, self.session)
        if self.flask_session is not None:
            self._flask_keys_at_connect = keys_of(self.flask_session)
            unpack(self._data.get(FLASK_SESSION, {}), self.flask_session)
        self._data = {}

    def save_data(self) -> None:
        if not self.is_open:
            return
        data = pack(self.session, self._keys_at_connect)
        if self.flask_session is not None and (flask := pack(self.flask_session, self._flask_keys_at_connect)):
            data[FLASK_SESSION] = flask
        if self._can_recover:
            data[LAST_CONNECTION] = self.eio_sid
        text = to_json(data)
        if text != self._saved_data:
            self._saved_data = text
            self.outbox.write(Payload(f'["data",{self.number},{text}]'))


# The socket whose handler is the caller.
current = contextvars.ContextVar[Socket | None]("flotilla_socket", default=None)
