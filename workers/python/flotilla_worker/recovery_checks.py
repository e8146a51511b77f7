"""The recovered sockets of one link whose packets wait at the node, until `connect` has admitted the client."""

import threading
import time
from typing import Any, NamedTuple

from .outbox import Outbox
from .payload import Frame, Payload, socket_frame

# The flag of `send` with which a packet passes those that wait for the verdict.
BEFORE_VERDICT = 32
# A greeting should follow the missed packets. But a handler that runs for so many seconds may wait for its client.
GREETING_WAIT = 0.25


class Check(NamedTuple):
    began: float
    # The arguments, the flags and the ask of each emit of the handler to its own socket.
    emits: list[tuple[Payload, int, int]]


def details_of(connect: Frame) -> dict[str, Any]:
    """Released nodes send none."""
    return connect[11] if len(connect) > 11 else {}


class RecoveryChecks:
    """Any thread may call it. Each call does nothing for a socket without a check."""

    def __init__(self, outbox: Outbox) -> None:
        self.open: dict[int, Check] = {}
        self._outbox = outbox
        self._lock = threading.RLock()

    def begin(self, socket: int) -> None:
        self.open[socket] = Check(time.monotonic(), [])

    def take_emit(self, socket: int, args: Payload, flags: int, ask: int) -> bool:
        with self._lock:
            if check := self.open.get(socket):
                self._outbox.check(socket_frame("send", socket, args, (flags | BEFORE_VERDICT, ask)))
                check.emits.append((args, flags, ask))
                if ask:
                    self.release(socket, BEFORE_VERDICT)
            return check is not None

    def release(self, socket: int, flag: int = 0) -> None:
        with self._lock:
            if check := self.open.get(socket):
                for args, flags, ask in check.emits:
                    self._outbox.write(socket_frame("send", socket, args, (flags | flag, ask)))
                check.emits.clear()

    def release_overdue(self) -> None:
        for socket, check in [*self.open.items()]:
            if check.emits and time.monotonic() > check.began + GREETING_WAIT:
                self.release(socket, BEFORE_VERDICT)

    def end(self, socket: int, is_admitted: bool) -> bool:
        """Returns whether the socket had a check."""
        with self._lock:
            if is_admitted and socket in self.open:
                self._outbox.send("admit", socket)
            self.release(socket, 0 if is_admitted else BEFORE_VERDICT)
            return self.open.pop(socket, None) is not None
