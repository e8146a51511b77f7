"""One client in one namespace."""

import asyncio
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any

from .confirmations import Confirmation, Confirmations
from .connect_frame import Connect
from .data_copies import DataCopies, advise_once
from .drains import OLD_NODE_PAUSE, Drains
from .guests import OwnRoom
from .late_emits import LateEmits
from .life import GONE, Cause, Effect, Fate, Life, Origin, Phase, fate
from .outbox import Outbox
from .payload import DIRECT, JSON_ERRORS, Frame, Payload, encode_args, encode_frame, room_names, socket_frame, to_json
from .questions import Questions
from .recovery_checks import RecoveryChecks
from .refusals import ClusterError
from .session import SessionCopy, require_sessions
from .settings import log
from .unsavable_keys import savable_text


class LinkParts:
    """What the sockets of one link share, apart from the outbox and the questions."""

    def __init__(self, outbox: Outbox, note_emit: Callable[[object], None]) -> None:
        """`note_emit` gets the target of each emit."""
        self.drains = Drains(outbox, log)
        self.checks = RecoveryChecks(outbox)
        self.late_emits = LateEmits(outbox)
        self.note_emit = note_emit
        # `DIRECT`, or 0 at an old node.
        self.direct_flag = 0
        self.is_placed = False
        self.copies = DataCopies({})
        self.leaves_keys_out = False

    def note_welcome(self, welcome: dict[str, Any]) -> None:
        self.drains.note_welcome(welcome)
        self.copies = DataCopies(welcome)
        self.direct_flag = DIRECT if "direct" in welcome.get("features", ()) else 0


class Socket:
    """Calls take effect in the order in which they are made. `data` must be JSON, and moves to the next worker."""

    def __init__(
        self,
        outbox: Outbox,
        questions: Questions,
        frame: Connect | Frame,
        has_sessions: bool,
        confirmations: Confirmations | None = None,
        link: LinkParts | None = None,
    ) -> None:
        # Tests of applications build sockets from plain frames.
        connect = frame if isinstance(frame, Connect) else Connect.read(frame)
        self.id: str = connect.sid
        self.namespace: str = connect.namespace
        self._recovered = Origin(connect.stage) is Origin.RECOVERED
        self._is_taken_for_new = False
        self.auth: dict[str, Any] = connect.auth or {}
        self.connection: dict[str, Any] = connect.connection
        # Grows with each move of this client's placement key. A database can refuse late writes by it.
        self.epoch: int | None = connect.connection.get("epoch")
        self.rooms: set[str] = {connect.sid, *connect.rooms}
        self.own_room = OwnRoom(outbox, connect.number, connect.namespace, connect.sid)
        self.own_room.note(connect.sid in connect.rooms)
        self.data: dict[str, Any] = connect.data
        self.number: int = connect.number
        self.connection_number: int = connect.connection_number
        self.session_copy = SessionCopy(connect.session)
        self._has_sessions = has_sessions
        self._outbox = outbox
        self._questions = questions
        self._confirmations = confirmations
        self._link = link or LinkParts(outbox, lambda _target: None)
        self._saved_data = to_json(self.data)
        self._is_outdated = False
        self._life = Life(Origin(connect.stage), self._link.is_placed)

    @property
    def connected(self) -> bool:
        return self._life.phase is Phase.OPEN

    @property
    def has_ended(self) -> bool:
        return self._life.phase in GONE

    @property
    def recovered(self) -> bool:
        self._is_taken_for_new |= not self._recovered
        return self._recovered

    @recovered.setter
    def recovered(self, value: bool) -> None:
        self._recovered = value

    def emit(self, event: str, *args: object, direct: bool = False) -> None:
        """With `direct`, the packet skips the log. It arrives sooner, but recovery does not replay it."""
        if fate(Effect.EMIT) is Fate.DROP or (self._life.cause and self._link.late_emits.drops(self._life)):
            return
        flags = self._link.direct_flag if direct else 0
        payload = encode_args((event, *args))
        if not (self._link.checks.open and self._link.checks.take_emit(self.number, payload, flags, 0)):
            self._outbox.write(socket_frame("send", self.number, payload, (flags, 0)))
        self._link.note_emit(self.id)

    async def drain(self) -> bool:
        """Waits until the node has written the earlier emits to the client, and nothing else waits for that client.

        Returns false if the socket has ended, or has left this worker.
        """
        if self.has_ended or not self._link.drains.check_node():
            await asyncio.sleep(OLD_NODE_PAUSE)
            return not self.has_ended
        with self._link.drains.open(self.number) as outcome:
            # Unlike a plain `await`, this does not cancel the outcome with the caller.
            await asyncio.wait([asyncio.wrap_future(outcome)])
            return outcome.result()

    async def call(self, event: str, *args: object) -> list[Any]:
        """Emits, and returns the ack's arguments.

        Raises `ConnectionError` if the socket or the link ends first, and `ClusterError` if the node refuses the emit.
        """
        if not self.connected:
            raise ConnectionError("the socket is not connected")
        with self._questions.open() as (ask, answer):
            self._outbox.write(socket_frame("send", self.number, encode_args((event, *args)), (0, ask)))
            return await answer

    def join(self, *rooms: object) -> Any:
        """Each argument is a room, or an iterable of rooms.

        With the behaviour `awaited_rooms`, returns an awaitable that ends when the join has taken effect on all nodes.
        """
        names = room_names(*rooms)
        confirmation = self._change_rooms("join", names)
        self.rooms.update(names)
        return confirmation

    def leave(self, *rooms: object) -> Any:
        """See `join`."""
        names = room_names(*rooms)
        confirmation = self._change_rooms("leave", names)
        self.rooms.difference_update(names)
        return confirmation

    def _change_rooms(self, kind: str, names: list[str]) -> Confirmation | None:
        failure = None
        if fate(Effect[kind.upper()], target=self._life) is Fate.SEND:
            frame = encode_frame(kind, self.number, names)
            if self._confirmations and not self._outbox.is_closed:
                return self._confirmations.send(frame, self._outbox.write, self.namespace, self.id)
            self._outbox.write(frame)
            failure = ClusterError("the link of this socket has ended", "Unreachable") if kind == "join" else None
        return Confirmation.immediate(failure) if self._confirmations else None

    @property
    def session(self) -> Mapping[str, Any]:
        """The client's session in the cluster, which filters select by. `set_session` changes it."""
        own: Mapping[str, Any] = vars(self).get("session", MappingProxyType(self.session_copy.values))
        return own

    @session.setter
    def session(self, value: Any) -> None:
        """Programs may keep an object of their own here. It stays in this worker."""
        vars(self)["session"] = value

    def set_session(self, values: Mapping[str, Any] | None = None, /, **keywords: Any) -> None:
        """Sets keys of the session to JSON values. The other keys stay."""
        self._write_session({**(values or {}), **keywords}, [])

    def remove_session(self, *keys: str) -> None:
        """Removes keys of the session."""
        self._write_session({}, list(keys))

    def _write_session(self, values: dict[str, Any], remove: list[str]) -> None:
        require_sessions(self._has_sessions)
        if not all(isinstance(key, str) for key in (*values, *remove)):
            raise TypeError("The keys of a session are strings")
        if fate(Effect.SESSION) is Fate.SEND:
            self._outbox.send("set_session", self.number, values, remove)
            self.session_copy.write(values, remove)

    def disconnect(self, *, close: bool = False) -> None:
        """Ends the socket, and with `close` its connection too."""
        if fate(Effect.DISCONNECT, target=self._life) is Fate.DROP:
            return
        # After a `disconnect`, the client would get its missed packets at the next attempt.
        if self._link.checks.end(self.number, is_admitted=False):
            self._life.finish()
            self._outbox.send("refuse", self.number, {"message": "Connection rejected by server"})
            if close:
                self._outbox.send("close", self.connection_number)
        else:
            self._outbox.send("disconnect", self.number, close)

    def save_data(self) -> None:
        """Sends `data` to the node. Needed only for a change outside this socket's handlers.

        If a value is not JSON, this sends the other keys, and then raises the error of the encoder.
        """
        try:
            self._send_data(to_json(self.data))
        except JSON_ERRORS:
            if not self._send_savable_keys() and self._link.copies.is_enabled and self._saved_data:
                self._saved_data = ""
                self._outbox.send("data_unsaved", self.number)
            raise

    def _send_savable_keys(self) -> bool:
        """Returns false if `data` is not a dictionary, or is too large for a message."""
        if not isinstance(self.data, dict):
            return False
        try:
            text, is_outdated = savable_text(self.data, self._saved_data, self._link.leaves_keys_out)
            self._send_data(text, is_outdated and not self._link.copies.is_outdated_data_fatal)
        except JSON_ERRORS as error:
            log.error("the data of socket %s cannot be saved. %s", self.id, error)
            return False
        return True

    def _send_data(self, text: str, is_outdated: bool = False) -> None:
        is_same = text == self._saved_data and is_outdated == self._is_outdated
        # A recovery must not restore what a `disconnect` handler has changed.
        if is_same or self._life.cause is Cause.DISCONNECTED:
            return
        self._outbox.write(Payload(f'["data",{self.number},{text}]'))
        self._saved_data = text
        self._is_outdated = is_outdated
        if is_outdated and self._link.copies.is_enabled:
            self._outbox.send("data_unsaved", self.number)
        if self._link.copies.needs_advice:
            advise_once(log, "socket.data")
