"""The frames that wait for one link. Any thread may add frames; only the link takes them."""

import threading
from collections.abc import Callable

from .payload import Payload, encode_frame

# Room in a message for its brackets.
ENVELOPE_BYTES = 32
# A sender that can wait lets the link write when this much has gathered.
FULL_BYTES = 2**18


class Outbox:
    def __init__(self, max_bytes: int, wake: Callable[[], None]) -> None:
        """`wake` is called when the outbox is no longer empty."""
        self.max_bytes = max_bytes
        self.wake = wake
        self.is_closed = False
        self._frames: list[Payload] = []
        self._bytes = 0
        self._lock = threading.Lock()

    @property
    def is_full(self) -> bool:
        return self._bytes > FULL_BYTES

    def send(self, *elements: object) -> None:
        self.write(encode_frame(*elements))

    def write(self, frame: Payload) -> None:
        size = self.check(frame)
        with self._lock:
            if self.is_closed:
                return
            self._frames.append(frame)
            self._bytes += size
            is_first = len(self._frames) == 1
        if is_first:
            self.wake()

    def check(self, frame: Payload) -> int:
        """Returns the size of a frame, or raises `ValueError` if the node would end the link because of it."""
        size = frame.size
        if size + ENVELOPE_BYTES >= self.max_bytes:
            raise ValueError("The packet is too large. Raise gateway.max_message_bytes on the nodes")
        return size

    def take_messages(self, done: int) -> list[str | bytes]:
        """Returns the frames and `done` as one message with its attachments, unless they exceed the node's limit."""
        with self._lock:
            frames, self._frames, self._bytes = self._frames, [], 0
        if done:
            frames.append(Payload(f'["done",{done}]'))
        groups: list[list[Payload]] = []
        size = self.max_bytes
        for frame in frames:
            frame_size = frame.size + 1
            if size + frame_size > self.max_bytes:
                groups.append([])
                size = ENVELOPE_BYTES
            groups[-1].append(frame)
            size += frame_size
        messages: list[str | bytes] = []
        for group in groups:
            attachments = [attachment for frame in group for attachment in frame.attachments]
            messages += (f"[{len(attachments)},{','.join(frame.text for frame in group)}]", *attachments)
        return messages

    def close(self) -> None:
        """Drops the frames that were not sent: the next worker gets their events again."""
        with self._lock:
            self.is_closed, self._frames, self._bytes = True, [], 0
