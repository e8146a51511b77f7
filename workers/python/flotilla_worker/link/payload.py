"""Python values as the nodes want them: JSON, attachments and names of rooms."""

import itertools
import json
import math
import numbers
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from decimal import Context, Decimal
from typing import TYPE_CHECKING, Any, NamedTuple

from .frames import Frame

if TYPE_CHECKING:
    from .outbox import Outbox

Binary = bytes | bytearray | memoryview
# These are iterable, but name one room.
ONE_ROOM = (str, bytes, bytearray, memoryview, dict)
# The flag of `send` and `emit` for direct delivery.
DIRECT = 16
# An emit with one of these flags is never sent again: volatile, for own sockets, direct, and from a check.
UNKEPT_FLAGS = 1 | 4 | DIRECT | 32
# The values of `Payload.kind`. An enum would cost each emit more time.
TRANSIENT, EFFECT, REMOVAL = range(3)
# The frames for a target, and those for one socket, that are resent. `emit`, `send` and `data` have further rules.
TARGET_CALLS = {"sockets_join": EFFECT, "sockets_leave": REMOVAL, "sockets_disconnect": REMOVAL}
SOCKET_CALLS = {"join": EFFECT, "set_session": EFFECT, "leave": REMOVAL, "disconnect": REMOVAL}
# What `to_json` raises.
JSON_ERRORS = (TypeError, ValueError, RecursionError)

to_json = json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode


class Payload(NamedTuple):
    """The JSON text of arguments or of a frame, with the attachments that its placeholders name."""

    text: str
    attachments: Sequence[bytes] = ()
    # Only effects and removals get a sequence number. A removal is a leave or a disconnect.
    kind: int = TRANSIENT
    socket: "SocketRef | None" = None

    @property
    def size(self) -> int:
        size = len(self.text) if self.text.isascii() else len(self.text.encode())
        return size + sum(map(len, self.attachments)) if self.attachments else size


@dataclass(slots=True)
class SocketRef:
    """Encodes the frames for one socket."""

    link: "Outbox"
    number: int
    # The namespace, id and claim, which replace the number on a later link.
    name: tuple[str, str, str | None]
    # False until the socket is connected, or has passed the check of its recovery.
    is_connected: bool
    # Whether the frames `data` and `data_unsaved` are calls.
    keeps_data: bool
    has_recovery: bool = False
    # Whether the socket has ended in this worker, but may recover or be connected elsewhere. Its calls then use `name`.
    is_stale: bool = False
    # Whether the socket has ended in this worker, and calls cannot use `name`.
    is_unreachable: bool = False

    def frame(self, kind: str, *elements: object) -> Payload:
        return Payload(to_json((kind, self.number, *elements)), (), SOCKET_CALLS.get(kind, TRANSIENT), self)

    def send_frame(self, args: Payload, flags: int, ask: int) -> Payload:
        text = f'["send",{self.number},{args.text},{len(args.attachments)},{flags},{ask}]'
        return Payload(text, args.attachments, TRANSIENT if ask or flags & UNKEPT_FLAGS else EFFECT, self)

    def data_frame(self, text: str | None) -> Payload:
        """`None` stands for data that the worker cannot send."""
        text = f'["data_unsaved",{self.number}]' if text is None else f'["data",{self.number},{text}]'
        return Payload(text, (), EFFECT if self.keeps_data else TRANSIENT, self)


def placeholder(value: Binary, attachments: list[bytes]) -> object:
    attachments.append(bytes(value))
    return {"_placeholder": True, "num": len(attachments) - 1}


def encode_args(args: Sequence[object]) -> Payload:
    attachments: list[bytes] = []

    def detach(value: object) -> object:
        if not isinstance(value, Binary):
            raise TypeError(f"{type(value).__name__} is neither JSON nor bytes")
        return placeholder(value, attachments)

    return Payload(json.dumps(args, separators=(",", ":"), allow_nan=False, default=detach), attachments)


def encode_frame(kind: str, *elements: object) -> Payload:
    return Payload(to_json((kind, *elements)), (), TARGET_CALLS.get(kind, TRANSIENT))


def emit_frame(namespace: str, rooms: list[str], skip: list[str], args: Payload, flags: int, ask: int = 0) -> Payload:
    text = f"{to_json(('emit', namespace, rooms, skip))[:-1]},{args.text},{len(args.attachments)},{flags},{ask},0]"
    return Payload(text, args.attachments, TRANSIENT if ask or flags & UNKEPT_FLAGS else EFFECT)


def ack_frame(socket: int, args: Payload, ack: int) -> Payload:
    return Payload(f'["ack",{socket},{args.text},{len(args.attachments)},{ack}]', args.attachments)


def parse_message(text: str | bytes) -> tuple[int, list[Frame]]:
    """Returns the number of attachments that follow, and the frames."""
    try:
        count, *frames = json.loads(text)
    except ValueError:
        # `int` refuses very long numbers, and a client must not be able to end the link with one.
        count, *frames = json.loads(text, parse_int=lambda digits: int(digits) if len(digits) < 600 else float(digits))
    return count, frames


def restore_attachments(frames: list[Frame], attachments: Iterable[str | bytes]) -> None:
    remaining = iter(attachments)
    for frame in frames:
        if frame[0] in ("event", "answer") and frame[3]:
            replace_placeholders(frame[2], list(itertools.islice(remaining, frame[3])))


def replace_placeholders(args: list[Any], attachments: list[Any]) -> None:
    containers: list[Any] = [args]
    for container in containers:
        for key, item in container.items() if isinstance(container, dict) else enumerate(container):
            if (
                isinstance(item, dict)
                and item.get("_placeholder") is True
                and item.get("num") in range(len(attachments))
            ):
                container[key] = attachments[int(item["num"])]
            elif isinstance(item, dict | list):
                containers.append(item)


def room_name(room: object) -> str:
    """Equal values get one name. It is valid Unicode, although names often come from clients."""
    return str.encode(room if isinstance(room, str) else str(plain(room)), errors="replace").decode()


def plain(room: Any) -> object:
    """The simplest value that equals `room`: its text for a `(str, Enum)`, and `2` for `2.0`."""
    if isinstance(room, str):
        return str.__str__(room)
    if isinstance(room, tuple):
        return tuple(map(plain, room))
    if isinstance(room, int):
        return int(room)
    # Without this limit, a short text of a client could become a huge integer.
    if isinstance(room, numbers.Real | Decimal) and math.isfinite(room):
        for simpler in (int(room), float(room)):  # type: ignore[arg-type]
            if simpler == room:
                return simpler
        if isinstance(room, Decimal):
            return room.normalize(Context(prec=len(room.as_tuple().digits)))
    return room


def room_names(*rooms: object) -> list[str]:
    """Each argument is one room, or an iterable of rooms."""
    # Saves about 1 µs in nearly every emit.
    if len(rooms) == 1 and type(rooms[0]) is str and rooms[0].isascii():
        return [rooms[0]]
    return [
        room_name(room)
        for item in rooms
        for room in (item if not isinstance(item, ONE_ROOM) and isinstance(item, Iterable) else [item])
    ]


def target_rooms(to: object, room: object) -> object:
    """The rooms of python-socketio's `to` and `room`, or `None` for all. But an empty collection reaches nobody."""
    if to or room is not None:
        return to or room
    return to if isinstance(to, Iterable) and not isinstance(to, ONE_ROOM) else None
