"""One client in one namespace."""

import asyncio
from typing import Any

from .link import Link, to_json

# Stages of the frame `connect`.
NEW, RECOVERED = 0, 2


class Socket:
    """Calls take effect in the order in which they are made. `data` must be JSON, and moves to the next worker."""

    def __init__(self, link: Link, frame: list[Any]) -> None:
        _, number, _, sid, namespace, stage, auth, connection, rooms, data, *_ = frame
        self.id: str = sid
        self.namespace: str = namespace
        self.recovered: bool = stage == RECOVERED
        self.connected = False
        self.auth: dict[str, Any] = auth or {}
        self.connection: dict[str, Any] = connection
        self.rooms: set[str] = {sid, *rooms}
        self.data: dict[str, Any] = data or {}
        self.number: int = number
        self._link = link
        self._saved_data = to_json(self.data)

    def emit(self, event: str, *args: object) -> None:
        self._link.send_args(("send", self.number), (event, *args), (0, 0))

    async def call(self, event: str, *args: object) -> list[Any]:
        """Emits, and returns the ack's arguments. Raises `ConnectionError` if the socket or the link ends first."""
        if not self.connected:
            raise ConnectionError("the socket is not connected")
        ask = next(self._link.asks)
        self._link.send_args(("send", self.number), (event, *args), (0, ask))
        answer = self._link.questions[ask] = asyncio.Future[list[Any]]()
        try:
            return await answer
        finally:
            del self._link.questions[ask]

    def join(self, *rooms: str) -> None:
        self._link.send("join", self.number, room_names(rooms))
        self.rooms.update(room_names(rooms))

    def leave(self, *rooms: str) -> None:
        self._link.send("leave", self.number, room_names(rooms))
        self.rooms.difference_update(room_names(rooms))

    def disconnect(self, *, close: bool = False) -> None:
        """Ends the socket, and with `close` its connection too."""
        self._link.send("disconnect", self.number, close)

    def save_data(self) -> None:
        """Sends `data` to the node. Needed only for a change outside this socket's handlers."""
        text = to_json(self.data)
        if text != self._saved_data:
            self._link.send("data", self.number, self.data)
            self._saved_data = text


def room_names(rooms: object) -> list[str]:
    """Converts one room or several to valid Unicode, because names often come from clients."""
    several = rooms if isinstance(rooms, list | tuple | set | frozenset) else [rooms]
    return [str(room).encode(errors="replace").decode() for room in several]
