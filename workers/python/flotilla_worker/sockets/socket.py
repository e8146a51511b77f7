"""One client in one namespace."""

import asyncio
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any

from ..calls.confirmations import Confirmation, Confirmations
from ..calls.guests import guests_of
from ..calls.questions import Questions
from ..calls.refusals import ClusterError
from ..calls.rules import Effect
from ..data.session import SessionCopy
from ..data.unsavable_keys import savable_text
from ..link.connect_frame import Connect
from ..link.outbox import Outbox
from ..link.payload import DIRECT, JSON_ERRORS, emit_frame, encode_args, room_names, to_json
from ..settings import log
from .auth import visible_auth
from .drains import Drains
from .life import GONE, Cause, Life, Origin, Phase, fate
from .recovery_checks import RecoveryChecks

# Seconds that `drain` waits for a socket that has ended.
ENDED_PAUSE = 0.001
LATE_EMIT = (
    "this stopped worker still emits on a socket that it has handed over, and FLOTILLA_WORKER_DRAIN_TIMEOUT has "
    "passed. Such emits are dropped. Stopping a worker does not run disconnect handlers, so cancel the socket's tasks "
    "when the worker has stopped. For an emit that must arrive, use worker.emit(..., to=socket.id)"
)


class LinkParts:
    """What the sockets of one link share."""

    def __init__(
        self,
        outbox: Outbox,
        questions: Questions,
        confirmations: Confirmations,
        note_emit: Callable[[], None],
        is_placed: bool,
    ) -> None:
        self.outbox = outbox
        self.questions = questions
        self.confirmations = confirmations
        self.note_emit = note_emit
        self.is_placed = is_placed
        # Writes the frames so far, before the calling handler starts other I/O.
        self.write_early: Callable[[], None] = lambda: None
        self.drains = Drains(outbox)
        self.checks = RecoveryChecks(outbox)


class Socket:
    """Calls take effect in the order in which they are made. `data` must be JSON, and moves to the next worker."""

    def __init__(self, connect: Connect, link: LinkParts) -> None:
        self.id: str = connect.sid
        self.namespace: str = connect.namespace
        self.recovered = Origin(connect.stage) is Origin.RECOVERED
        self.auth: dict[str, Any] = visible_auth(connect.auth or {})
        self.connection: dict[str, Any] = connect.connection
        # Grows with each move of this client's placement key. A database can refuse late writes by it.
        self.epoch: int | None = connect.connection.get("epoch")
        self.rooms: set[str] = {connect.sid, *connect.rooms}
        self._ref = connect.ref(link.outbox, reconnects=False)
        self.data: dict[str, Any] = connect.data
        self.number: int = connect.number
        self.connection_number: int = connect.connection_number
        self.session_copy = SessionCopy(connect.session)
        self._outbox = link.outbox
        self._link = link
        self._saved_data = to_json(self.data)
        self._life = Life(self._ref, Origin(connect.stage), link.is_placed)

    @property
    def connected(self) -> bool:
        return self._life.phase is Phase.OPEN

    @property
    def has_ended(self) -> bool:
        return self._life.phase in GONE

    def emit(self, event: str, *args: object, direct: bool = False) -> None:
        """With `direct`, the packet skips the log. It arrives sooner, but recovery does not replay it."""
        if fate("emit", target=self._life if self._life.cause else None) == "drop":
            if self._life.state("emit") == "overdue":
                self._outbox.outbound.warn_once(LATE_EMIT)
            return
        flags = DIRECT if direct else 0
        payload = self._outbox.packet_limits.check(encode_args((event, *args)), 1 + len(args), self.namespace)
        if direct and self._ref.is_stale:
            # A name needs a sequence number, which a direct emit does not get.
            self._outbox.outbound.send(emit_frame(self.namespace, [self.id], [guests_of(self.id)], payload, flags))
        elif not (self._link.checks.open and self._link.checks.take_emit(self.number, payload, flags, 0)):
            self._outbox.write(self._ref.send_frame(payload, flags, 0))
        self._link.note_emit()

    async def drain(self) -> bool:
        """Waits until the node has written the earlier emits to the client, and nothing else waits for that client.

        Returns false if the socket has ended, or has left this worker.
        """
        if self.has_ended:
            # A producer that ignores the result must still let the link run.
            await asyncio.sleep(ENDED_PAUSE)
            return False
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
        payload = self._outbox.packet_limits.check(encode_args((event, *args)), 1 + len(args))
        with self._link.questions.open() as (ask, answer):
            self._outbox.write(self._ref.send_frame(payload, 0, ask))
            return await answer

    def join(self, *rooms: object) -> Confirmation:
        """Each argument is a room, or an iterable of rooms.

        Returns an awaitable that ends when the join has taken effect on all nodes.
        """
        names = room_names(*rooms)
        confirmation = self._change_rooms("join", names)
        self.rooms.update(names)
        return confirmation

    def leave(self, *rooms: object) -> Confirmation:
        """See `join`."""
        names = room_names(*rooms)
        confirmation = self._change_rooms("leave", names)
        self.rooms.difference_update(names)
        return confirmation

    def _change_rooms(self, kind: Effect, names: list[str]) -> Confirmation:
        if fate(kind, target=self._life) != "send":
            return Confirmation.immediate()
        if self._outbox.is_closed and not self._ref.is_stale:
            failure = ClusterError("the connection to the node closed", "Unreachable") if kind == "join" else None
            return Confirmation.immediate(failure)
        confirmation = self._link.confirmations.send(self._ref.frame(kind, names), self._outbox.write)
        if not self._outbox.is_immediate():
            self._link.write_early()
        return confirmation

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
        if not all(isinstance(key, str) for key in (*values, *remove)):
            raise TypeError("The keys of a session must be strings")
        if fate("session", target=self._life) == "send":
            self._outbox.write(self._ref.frame("set_session", values, remove))
            self.session_copy.write(values, remove)

    def disconnect(self, *, close: bool = False) -> None:
        """Ends the socket, and with `close` its connection too."""
        if fate("disconnect", target=self._life) == "drop":
            return
        # After a `disconnect`, the client would get its missed packets at the next attempt.
        if self._link.checks.end(self.number, is_admitted=False):
            self._life.finish()
            self._outbox.send("refuse", self.number, {"message": "Connection rejected by server"})
            if close:
                self._outbox.send("close", self.connection_number)
        else:
            self._outbox.write(self._ref.frame("disconnect", close))

    def save_data(self) -> None:
        """Sends `data` to the node. Needed only for a change outside this socket's handlers.

        If a value is not JSON, this sends the other keys, and then raises the error of the encoder.
        """
        try:
            self._send_data(to_json(self.data))
        except JSON_ERRORS:
            if not self._send_savable_keys() and self._saved_data:
                self._saved_data = ""
                self._outbox.write(self._ref.data_frame(None))
            raise

    def _send_savable_keys(self) -> bool:
        """Returns false if `data` is not a dictionary, or is too large for a message."""
        if not isinstance(self.data, dict):
            return False
        try:
            self._send_data(savable_text(self.data))
        except JSON_ERRORS as error:
            log.error("the data of socket %s cannot be saved. %s", self.id, error)
            return False
        return True

    def _send_data(self, text: str) -> None:
        # A recovery must not restore what a `disconnect` handler has changed.
        if text == self._saved_data or self._life.cause is Cause.DISCONNECTED:
            return
        self._outbox.write(self._ref.data_frame(text))
        self._saved_data = text
