"""The recovered sockets of one link whose packets wait at the node, until `connect` has admitted the client."""

import threading

from ..link.outbox import Outbox
from ..link.payload import Payload, SocketRef

# The flag of `send` for an emit of the check. It also reaches a client that is then refused.
BEFORE_VERDICT = 32


class RecoveryChecks:
    """Any thread may call it. Each call does nothing for a socket without a check."""

    def __init__(self, outbox: Outbox) -> None:
        self.open: dict[int, SocketRef] = {}
        self._outbox = outbox
        self._lock = threading.RLock()

    def begin(self, socket: SocketRef) -> None:
        self.open[socket.number] = socket

    def take_emit(self, socket: int, args: Payload, flags: int, ask: int) -> bool:
        """Returns whether the socket has a check. The node then holds the emit behind the missed packets."""
        with self._lock:
            if socket not in self.open:
                return False
            self._outbox.write(self.open[socket].send_frame(args, flags | BEFORE_VERDICT, ask))
            return True

    def end(self, socket: int, is_admitted: bool) -> bool:
        """Returns whether the socket had a check."""
        with self._lock:
            if socket not in self.open:
                return False
            if is_admitted:
                self._outbox.send("admit", socket)
            self.open.pop(socket).is_connected = is_admitted
            return True
