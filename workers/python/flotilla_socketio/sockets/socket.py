"""One client in one namespace, as the link and the application see it."""

import contextvars
import copy
import json
from collections.abc import Callable
from typing import Any, NamedTuple

from flotilla_worker.calls.handler_runs import run_context
from flotilla_worker.data.session import ABSENT, SessionCopy, is_same
from flotilla_worker.link.connect_frame import Connect
from flotilla_worker.link.frames import SocketCall
from flotilla_worker.link.outbox import Outbox
from flotilla_worker.link.payload import Payload, to_json
from flotilla_worker.sockets.life import SERVED, Life, Origin, Phase

from ..data.sessions import (
    Digests,
    Session,
    add_history,
    digests_of,
    json_of,
    portable,
    renewed_keys,
    unpack,
    written_before,
)
from ..handshakes.environ import Environ

# Keys of `socket.data` beside those of the session.
FLASK_SESSION, LAST_CONNECTION = "flotilla:flask", "flotilla:connection"
# The key of `environ` for the `Digests` of what all `connect` handlers of a connection have written to Flask's session.
FLASK_WRITTEN = "flotilla.written"


class Held(NamedTuple):
    """A frame that waits until a new socket is connected."""

    frame: Payload
    # If the frame has other recipients: returns a frame for these, and one for the new socket if it is a recipient.
    split: Callable[[], tuple[Payload, Payload | None]] | None = None
    # The rooms and sids that select or exclude those other recipients.
    names: frozenset[str] = frozenset()
    is_broadcast: bool = False

    @classmethod
    def for_others(cls, frame: Payload, names: frozenset[str], is_broadcast: bool) -> "Held":
        return cls(frame, lambda: (frame, None), names, is_broadcast)


class Socket(Life):
    def __init__(
        self,
        outbox: Outbox,
        connect: Connect,
        shared_keys: frozenset[str],
        siblings: list["Socket"],
        is_placed: bool,
        reconnects: bool,
    ) -> None:
        """The cluster gets the `shared_keys` of the session. `siblings` has the sockets of the connection."""
        self.outbox = outbox
        self.number: int = connect.number
        self.connection_number: int = connect.connection_number
        self.sid: str = connect.sid
        self.namespace: str = connect.namespace
        self.auth: Any = connect.auth
        self.connection: dict[str, Any] = connect.connection
        self.eio_sid: str = connect.connection["id"]
        self.first_rooms: list[str] = connect.rooms
        # The application's own object for each name of a room: `7` for "7".
        self.rooms: dict[str, object] = {}
        self.environ: Environ = {}
        self.siblings = siblings
        # The context variables of the connection. `Dispatcher` sets them.
        self.context = contextvars.Context()
        # Sockets of a connection with equal tags have one session in the cluster.
        self._session_tag: object = connect.session_tag
        sharers = [other for other in siblings if other._session_tag == self._session_tag]
        self.shared: SessionCopy = sharers[0].shared if sharers else SessionCopy(connect.session)
        self._shared_keys = shared_keys
        # The shared keys that this socket has set. Other keys have come from a token, a call or another namespace.
        self._own_keys: set[str] = set()
        self.session: Session = copy.deepcopy(self.shared.values)
        self._data: Session = connect.data
        self._saved_data = to_json(self._data)
        self._written: Digests = {}
        # Of Flask's session before this socket's `connect`, if another socket of the connection has opened it.
        self.flask_digests: Digests = {}
        self.can_recover = can_recover(connect)
        self.is_checked = bool(connect.check)
        super().__init__(connect.ref(outbox, reconnects), origin_of(connect), is_placed)
        # The emits of the `connect` handler, until the socket can receive them.
        self.held: list[Held] = []

    @property
    def has_verdict(self) -> bool:
        """With `always_connect`, a new socket has it before its `connect` handler runs."""
        return self.phase is not (Phase.ADMITTING if self.origin is Origin.NEW else Phase.RESUMING)

    def send(self, call: SocketCall) -> None:
        self.outbox.write(self.ref.frame(*call))

    def release_held(self, is_immediate: bool = False) -> None:
        held, self.held = self.held, []
        for item in held:
            self.outbox.write(item.frame, is_immediate)

    def release_for_others(self, is_overtaken: Callable[[Held], bool]) -> None:
        """Releases the frames up to the last one that a change would overtake. This socket's copies still wait."""
        held = self.held
        count = max((index + 1 for index, item in enumerate(held) if item.split and is_overtaken(item)), default=0)
        parts = [item.split() if item.split else (None, item.frame) for item in held[:count]]
        held[:count] = [Held(own) for _, own in parts if own]
        for others, _ in parts:
            if others:
                self.outbox.write(others)

    def keep_own_copies(self, room: str) -> None:
        """Called before the socket leaves a room. It must still get the emits that are held for that room."""
        for index, item in reversed([*enumerate(self.held)]):
            if item.split and room in item.names:
                others, own = item.split()
                for_others = Held.for_others(others, item.names, item.is_broadcast)
                self.held[index : index + 1] = [for_others, Held(own)] if own else [for_others]

    @property
    def sharers(self) -> list["Socket"]:
        return [socket for socket in self.siblings if socket.shared is self.shared]

    def is_given(self, key: str) -> bool:
        """Whether a key of the cluster's session has come from a token or a call, and not from the application."""
        return key in self.shared.values and not any(key in socket._own_keys for socket in (self, *self.sharers))

    @property
    def flask_session(self) -> Session | None:
        """Flask-SocketIO keeps one session for each connection in its `environ`."""
        return self.environ.get("saved_session")

    def restore_sessions(self) -> None:
        """Called after the `connect` handler."""
        data = {key: value for key, value in self._data.items() if key not in (FLASK_SESSION, LAST_CONNECTION)}
        self._written = digests_of(self.session)
        self._restore(data, self.session, self._written)
        if self.flask_session is not None:
            written = self.environ.setdefault(FLASK_WRITTEN, {})
            now = digests_of(self.flask_session)
            written.update({key: digest for key, digest in now.items() if self.flask_digests.get(key) != digest})
            self._restore(self._data.get(FLASK_SESSION, {}), self.flask_session, written)
        self._data, self.flask_digests = {}, {}

    def _restore(self, packed: Session, session: Session, written: Digests) -> None:
        shared, before = self.shared.values, written_before(packed)
        is_handover = self.origin is Origin.TAKEN_OVER
        renewed = renewed_keys(before, written, is_handover)
        self._own_keys |= self._shared_keys & packed.keys()
        if is_handover:
            unpack(copy.deepcopy(shared), session, renewed & before.keys())
            written.update({key: digest for key, digest in before.items() if key not in written})
        # The cluster's value may have changed while the socket had no worker.
        unpack(packed, session, renewed | (self._shared_keys & shared.keys()))

    def _sessions(self) -> list[Session]:
        return [self.session] if self.flask_session is None else [self.session, self.flask_session]

    def replace_session(self, session: Session) -> None:
        """A new dictionary removes only the keys that this socket has set."""
        if session is not self.session:
            self._own_keys |= self._shared_keys & session.keys()
            for key, value in self.shared.values.items():
                if key not in self._own_keys and key not in session:
                    session[key] = copy.deepcopy(value)
            self.session = session
        self.share_session()

    def share_session(self) -> None:
        """Sends the changes of the shared keys to the cluster.

        The dropped changes of a stale socket count as shared, so that a later caller does not send them.
        """
        if not self._shared_keys or not ((is_sent := self.shares_session) or self.ref.is_stale):
            return
        before, values, remove = self.shared.values, {}, []
        for key in self._shared_keys:
            for session in self._sessions():
                value = as_json(key, session)
                if not is_same(value, before.get(key, ABSENT)):
                    if value is ABSENT:
                        remove.append(key)
                    else:
                        values[key] = value
                    break
        if values or remove:
            if is_sent:
                self._send_session(values, remove)
            self._own_keys.update(values)
            self.shared.write(values, remove)
            self.follow_session(before)

    def _send_session(self, values: Session, remove: list[str]) -> None:
        """A handler also flushes the changes of other sockets, which a second run of its event would not make."""
        token = run_context.set(run_context.get() if current.get() is self else None)
        try:
            self.send(("set_session", values, remove))
        finally:
            run_context.reset(token)

    def follow_session(self, before: Session) -> None:
        """Copies into the application's sessions what has changed in the cluster's."""
        after = self.shared.values
        sessions = [session for socket in self.sharers for session in socket._sessions()]
        for key in before.keys() | after.keys():
            value = after.get(key, ABSENT)
            for session in sessions if not is_same(value, before.get(key, ABSENT)) else ():
                if value is ABSENT:
                    session.pop(key, None)
                elif not is_same(value, as_json(key, session)):
                    session[key] = copy.deepcopy(value)

    def _pack(self, session: Session, written: Digests) -> Session:
        """Leaves out what has only come from the cluster's session."""
        if not session and not written:
            return {}
        packed = portable(session)
        for key, value in self.shared.values.items():
            if key not in self._own_keys and is_same(value, packed.get(key, ABSENT)):
                del packed[key]
        add_history(packed, session, written)
        return packed

    def save_data(self) -> None:
        if self.phase not in SERVED:
            return
        self.share_session()
        data = self._pack(self.session, self._written)
        if flask := self._pack(self.flask_session or {}, self.environ.get(FLASK_WRITTEN, {})):
            data[FLASK_SESSION] = flask
        # A node can check a recovery with a socket that never connects, and pass its data on to the real one.
        if self.can_recover and self.phase is Phase.OPEN:
            data[LAST_CONNECTION] = self.eio_sid
        text = to_json(data) if data else "{}"
        if text != self._saved_data:
            self._saved_data = text
            self.outbox.write(self.ref.data_frame(text))

    def report_unsaved(self) -> None:
        """Makes the cluster drop its outdated copy of the data, until the next `save_data` succeeds."""
        self._saved_data = ""
        self.outbox.write(self.ref.data_frame(None))


def can_recover(connect: Connect) -> bool:
    return isinstance(connect.auth, dict) and "pid" in connect.auth


def origin_of(connect: Connect) -> Origin:
    """A socket comes in the same stage from another worker, and from a client that has recovered it."""
    origin = Origin(connect.stage)
    has_reconnected = can_recover(connect) and connect.data.get(LAST_CONNECTION) != connect.connection["id"]
    if origin is Origin.RECOVERED and not has_reconnected and not connect.check:
        return Origin.TAKEN_OVER
    return origin


def as_json(key: str, session: Session) -> object:
    """A value that is no JSON cannot be shared."""
    text = json_of(session[key]) if key in session else None
    return ABSENT if text is None else json.loads(text)


class RunningEvent:
    # False after an outage has failed a join or a leave of the handler. A client with `retries` then sends it again.
    gets_ack = True
    # Whether the handler has changed the rooms of its own socket.
    has_changed_rooms = False


current_event = contextvars.ContextVar[RunningEvent | None]("flotilla_event", default=None)
# The socket whose handler is the caller.
current = contextvars.ContextVar[Socket | None]("flotilla_socket", default=None)
