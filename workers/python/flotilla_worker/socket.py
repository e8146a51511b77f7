"""One client in one namespace."""

from typing import Any

from .outbox import Outbox
from .payload import Frame, encode_args, frame_with_args, room_names, to_json
from .questions import Questions

# Stages of the frame `connect`.
NEW, RECOVERED = 0, 2


class Socket:
    """Calls take effect in the order in which they are made. `data` must be JSON, and moves to the next worker."""

    def __init__(self, outbox: Outbox, questions: Questions, frame: Frame) -> None:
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
        self._outbox = outbox
        self._questions = questions
        self._saved_data = to_json(self.data)

    def emit(self, event: str, *args: object) -> None:
        self._outbox.write(frame_with_args(("send", self.number), encode_args((event, *args)), (0, 0)))

    async def call(self, event: str, *args: object) -> list[Any]:
        """Emits, and returns the ack's arguments. Raises `ConnectionError` if the socket or the link ends first."""
        if not self.connected:
            raise ConnectionError("the socket is not connected")
        with self._questions.open() as (ask, answer):
            self._outbox.write(frame_with_args(("send", self.number), encode_args((event, *args)), (0, ask)))
            return await answer

    def join(self, *rooms: object) -> None:
        """Each argument is a room, or an iterable of rooms."""
        names = room_names(*rooms)
        self._outbox.send("join", self.number, names)
        self.rooms.update(names)

    def leave(self, *rooms: object) -> None:
        names = room_names(*rooms)
        self._outbox.send("leave", self.number, names)
        self.rooms.difference_update(names)

    def disconnect(self, *, close: bool = False) -> None:
        """Ends the socket, and with `close` its connection too."""
        self._outbox.send("disconnect", self.number, close)

    def save_data(self) -> None:
        """Sends `data` to the node. Needed only for a change outside this socket's handlers."""
        text = to_json(self.data)
        if text != self._saved_data:
            self._outbox.send("data", self.number, self.data)
            self._saved_data = text
