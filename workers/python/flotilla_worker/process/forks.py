"""Takes the worker's connections away from a forked child, which would keep them open after the worker's death.

The child gets a stand-in socket under the number of each such descriptor. Its copies of the parent's objects can
then read, write, shut down, close or unregister that number without any effect on the parent or on a newer file.

The child also loses each port at which the worker has served a client. After the worker's death, a client's next poll
would otherwise wait in the child's copy of the listener, or of an idle connection.
"""

import _socket
import contextlib
import os
import tempfile
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

# A process that forks all the time must still get a link.
MAX_DIALS = 3


# The number of a TCP port, or the path of a Unix socket.
Port = int | str | bytes


class Socket(NamedTuple):
    inode: int
    # The results of `getsockname` and `getpeername`. A listener has no peer.
    local: Any
    peer: Any

    @classmethod
    def of(cls, descriptor: int) -> "Socket | None":
        """Finds only stream sockets."""
        with contextlib.suppress(OSError, ValueError):
            # With this flag, Python does not apply its default timeout to the descriptor, which two processes share.
            view = _socket.socket(-1, _socket.SOCK_STREAM | getattr(_socket, "SOCK_NONBLOCK", 0), 0, descriptor)
            try:
                if view.getsockopt(_socket.SOL_SOCKET, _socket.SO_TYPE) == _socket.SOCK_STREAM:
                    return cls(os.fstat(descriptor).st_ino, view.getsockname(), _peer_of(view))
            finally:
                view.detach()
        return None

    @property
    def port(self) -> Port:
        port: Port = self.local[1] if isinstance(self.local, tuple) else self.local
        return port


def _peer_of(view: _socket.socket) -> Any:
    with contextlib.suppress(OSError):
        return view.getpeername()
    return None


# By descriptor. An entry outlives its connection, until another connection gets the number.
_connections: dict[int, Socket | None] = {}
_ports: set[Port] = set()
_fork_steps = 0


def keep_from_children(file: Any, *, with_port: bool = False) -> bool:
    """`file` is a socket, or anything that has its descriptor. Returns false if it has none."""
    try:
        descriptor = file.fileno()
    except (AttributeError, OSError, ValueError):
        return False
    if hasattr(os, "fork"):
        _connections[descriptor] = connection = Socket.of(descriptor)
        if with_port and connection:
            keep_port_from_children(connection.port)
    return True


def keep_port_from_children(port: Port) -> None:
    """Covers the listeners of this process at `port`, and all connections that they have accepted.

    Call it only for a request. Before that, a web server may still fork the processes that share its listener.
    """
    if port:
        _ports.add(port)


def steps() -> int:
    """Changes at the start and at the end of each fork. A child keeps a connection that was being dialled meanwhile."""
    return _fork_steps


def _note_step() -> None:
    global _fork_steps
    _fork_steps += 1


def _sockets_at_ports() -> Iterator[tuple[int, Socket]]:
    with contextlib.suppress(OSError):
        for descriptor in map(int, os.listdir("/dev/fd") if _ports else ()):
            if (found := Socket.of(descriptor)) and found.port in _ports:
                yield descriptor, found


def _unconnected_socket() -> _socket.socket:
    return _socket.socket(_socket.AF_UNIX)


def _ended_connection() -> _socket.socket:
    """The child inherits the web server of gevent or eventlet, which logs no error for a client that has closed."""
    own, peer = _socket.socketpair()
    peer.close()
    return own


def _unreachable_listener() -> _socket.socket:
    """A failed `accept` would end the inherited web server of gevent or eventlet, and thus the child."""
    with tempfile.TemporaryDirectory() as directory:
        listener = _socket.socket(_socket.AF_UNIX)
        listener.bind(os.path.join(directory, "s"))
    listener.listen()
    listener.setblocking(False)
    return listener


def _replace(descriptors: list[int], create_stand_in: Callable[[], _socket.socket]) -> None:
    if not descriptors:
        return
    with contextlib.suppress(OSError), contextlib.closing(create_stand_in()) as stand_in:
        for descriptor in descriptors:
            os.dup2(stand_in.fileno(), descriptor, inheritable=False)


def _drop_connections() -> None:
    connections = [number for number, known in _connections.items() if known and Socket.of(number) == known]
    at_ports = dict(_sockets_at_ports())
    listeners = {number: found.port for number, found in at_ports.items() if found.peer is None}
    # A proxy's header can name any port, also that of an outgoing connection.
    served = set(listeners.values())
    accepted = [number for number, found in at_ports.items() if found.peer is not None and found.port in served]
    _connections.clear()
    _ports.clear()
    _replace(connections, _unconnected_socket)
    _replace(accepted, _ended_connection)
    _replace(list(listeners), _unreachable_listener)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_note_step, after_in_parent=_note_step, after_in_child=_drop_connections)
