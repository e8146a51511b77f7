"""The guests of a socket: the other sockets in the room of its id. As a target, the id selects them and the socket.

So Python's calls name one socket as "its id, except its guests".
"""

from .outbox import Outbox
from .payload import SocketRef


def guests_of(sid: str) -> str:
    """The nodes' name for the room that has only the guests."""
    return f"flotilla:room:{sid}"


class OwnRoom:
    """A join of many sockets can make a socket its own guest. No other process could then disconnect it by its id."""

    __slots__ = ("_is_guest", "_outbox", "_socket")

    def __init__(self, outbox: Outbox, socket: SocketRef) -> None:
        self._outbox = outbox
        self._socket = socket
        self._is_guest = False

    def note(self, is_guest: bool) -> None:
        """Called when the node reports whether the socket's rooms have its id. Undoes such a join, with one attempt."""
        if is_guest and not self._is_guest:
            namespace, sid, _ = self._socket.name
            # The nodes ignore the socket's id in a `leave`, and only a room of its own selects the socket alone.
            alone = [f"$flotilla:only:{sid}"]
            self._outbox.write(self._socket.frame("join", alone))
            self._outbox.send("sockets_leave", namespace, alone, [], [sid])
            self._outbox.write(self._socket.frame("leave", alone))
        self._is_guest = is_guest
