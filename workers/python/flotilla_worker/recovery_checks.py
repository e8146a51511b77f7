"""The recovered sockets of one link whose packets wait at the node, until `connect` has admitted the client."""

import threading
from typing import NamedTuple

from .outbox import Outbox
from .payload import Payload, socket_frame

# The flag of `send` for an emit of the check. It also reaches a client that is then refused.
BEFORE_VERDICT = 32


class Check(NamedTuple):
    # Whether the client's node holds such an emit in its place. Version 0.1.6 lets it pass the missed packets.
    node_holds_emits: bool
    # The arguments, the flags and the ask of each emit of the handler to its own socket.
    emits: list[tuple[Payload, int, int]]


class RecoveryChecks:
    """Any thread may call it. Each call does nothing for a socket without a check."""

    def __init__(self, outbox: Outbox) -> None:
        self.open: dict[int, Check] = {}
        self._outbox = outbox
        self._lock = threading.RLock()

    def begin(self, socket: int, node_holds_emits: bool) -> None:
        self.open[socket] = Check(node_holds_emits, [])

    def take_emit(self, socket: int, args: Payload, flags: int, ask: int) -> bool:
        with self._lock:
            if check := self.open.get(socket):
                self._outbox.check(socket_frame("send", socket, args, (flags | BEFORE_VERDICT, ask)))
                check.emits.append((args, flags, ask))
                if ask or check.node_holds_emits:
                    self.release(socket, BEFORE_VERDICT)
            return check is not None

    def release(self, socket: int, flag: int = 0) -> None:
        with self._lock:
            if check := self.open.get(socket):
                for args, flags, ask in check.emits:
                    self._outbox.write(socket_frame("send", socket, args, (flags | flag, ask)))
                check.emits.clear()

    def end(self, socket: int, is_admitted: bool) -> bool:
        """Returns whether the socket had a check."""
        with self._lock:
            if is_admitted and socket in self.open:
                self._outbox.send("admit", socket)
            self.release(socket, 0 if is_admitted else BEFORE_VERDICT)
            return self.open.pop(socket, None) is not None
