"""Takes the worker's connections away from a forked child, which would keep them open after the worker's death.

The child gets an unconnected socket under the number of each such descriptor. Its copies of the parent's objects can
then read, write, shut down, close or unregister that number without any effect on the parent or on a newer file.
"""

import _socket
import contextlib
import os
from collections.abc import Iterator
from typing import Any, NamedTuple

# A process that forks all the time must still get a link.
MAX_DIALS = 3


class Connection(NamedTuple):
    inode: int
    # The results of `getsockname` and `getpeername`.
    local: Any
    peer: Any

    @classmethod
    def of(cls, descriptor: int) -> "Connection | None":
        with contextlib.suppress(OSError, ValueError):
            # With this flag, Python does not apply its default timeout to the descriptor, which two processes share.
            view = _socket.socket(-1, _socket.SOCK_STREAM | getattr(_socket, "SOCK_NONBLOCK", 0), 0, descriptor)
            try:
                return cls(os.fstat(descriptor).st_ino, view.getsockname(), view.getpeername())
            finally:
                view.detach()
        return None


class Client(NamedTuple):
    """Identifies a connection whose socket the web server does not show."""

    host: str
    port: int
    server_port: int


# By descriptor. An entry outlives its connection, until another connection gets the number.
_connections: dict[int, Connection | None] = {}
_clients: dict[object, Client] = {}
_fork_steps = 0


def keep_from_children(file: Any) -> bool:
    """`file` is a socket, or anything that has its descriptor. Returns false if it has none."""
    try:
        descriptor = file.fileno()
    except (AttributeError, OSError, ValueError):
        return False
    if hasattr(os, "fork"):
        _connections[descriptor] = Connection.of(descriptor)
    return True


@contextlib.contextmanager
def keeping_from_children(client: Client) -> Iterator[None]:
    key = object()
    _clients[key] = client
    try:
        yield
    finally:
        _clients.pop(key, None)


def steps() -> int:
    """Changes at the start and at the end of each fork. A child keeps a connection that was being dialled meanwhile."""
    return _fork_steps


def _note_step() -> None:
    global _fork_steps
    _fork_steps += 1


def _descriptors_of_clients() -> Iterator[int]:
    clients = set(_clients.values())
    for descriptor in map(int, os.listdir("/dev/fd") if clients else ()):
        match Connection.of(descriptor):
            case (_, (_, server_port, *_), (host, port, *_)) if (host, port, server_port) in clients:
                yield descriptor


def _drop_connections() -> None:
    descriptors = [number for number, known in _connections.items() if known and Connection.of(number) == known]
    with contextlib.suppress(OSError):
        descriptors += _descriptors_of_clients()
    _connections.clear()
    _clients.clear()
    if not descriptors:
        return
    with contextlib.suppress(OSError), contextlib.closing(_socket.socket(_socket.AF_UNIX)) as unconnected:
        for descriptor in descriptors:
            os.dup2(unconnected.fileno(), descriptor, inheritable=False)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_note_step, after_in_parent=_note_step, after_in_child=_drop_connections)
