"""Warns of calls that go around the server: `sio.eio` has no sockets in a worker."""

from collections.abc import Callable
from typing import Any

ALWAYS_EMPTY = (
    "sio.eio has no sockets, because the nodes hold the connections and their queues. To follow a slow client, call "
    "sio.drain(sid). For the clients of this worker, read sio.manager.rooms. To reach a client, call sio.emit"
)
READS = ("__contains__", "__getitem__", "__iter__", "__len__", "get", "items", "keys", "values")


class EngineSockets(dict[str, Any]):
    """Calls `on_read` before each read."""

    def __init__(self, on_read: Callable[[], None]) -> None:
        super().__init__()
        self.on_read = on_read


def reporting(name: str) -> Callable[..., object]:
    def read(sockets: EngineSockets, *args: object) -> object:
        sockets.on_read()
        return getattr(dict, name)(sockets, *args)

    return read


for method in READS:
    setattr(EngineSockets, method, reporting(method))
