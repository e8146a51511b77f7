"""The frames that wait for one link. Any thread may add frames; only the link takes them."""

import threading
import time
from collections.abc import Callable

from .payload import Payload, encode_frame

# Room in a message for its brackets.
ENVELOPE_BYTES = 32
# A sender that can wait lets the link write when this much has gathered.
FULL_BYTES = 2**18
# The highest value of `gateway.max_message_bytes`.
LARGEST_MESSAGE_BYTES = 16 * 2**20
# How the frames of emits and changes begin.
CALLS = ('["emit', '["send', '["join', '["leave', '["disconnect', '["sockets_', '["where')

# A text message, followed by its attachments.
Message = list[str | bytes]


class Outbox:
    def __init__(self, max_bytes: int, wake: Callable[[], None]) -> None:
        """`wake` is called when the outbox is no longer empty."""
        self.max_bytes = max_bytes
        self.wake = wake
        self.is_closed = False
        # Counts the frames that the worker has dropped.
        self.dropped = 0
        # Whether `close` has dropped a call of the application.
        self.has_lost_calls = False
        self._frames: list[Payload] = []
        self._bytes = 0
        self._first_frame_at = 0.0
        # The same two values for the messages that the link has taken, but not yet written.
        self._taken_bytes = 0
        self._first_taken_frame_at = 0.0
        self._lock = threading.Lock()

    @property
    def is_full(self) -> bool:
        return self._bytes > FULL_BYTES

    def backlog(self, now: float) -> tuple[int, float]:
        """The bytes that are not written yet, and the age of the oldest in seconds."""
        with self._lock:
            size = self._taken_bytes + self._bytes
            since = self._first_taken_frame_at if self._taken_bytes else self._first_frame_at
        return size, max(now - since, 0) if size else 0

    def send(self, *elements: object) -> None:
        self.write(encode_frame(*elements))

    def write(self, frame: Payload) -> None:
        size = self.check(frame)
        with self._lock:
            if self.is_closed:
                return
            self._frames.append(frame)
            self._bytes += size
            if is_first := len(self._frames) == 1:
                self._first_frame_at = time.monotonic()
        if is_first:
            self.wake()

    def check(self, frame: Payload) -> int:
        """Returns the size of a frame, or raises `ValueError` if the node would end the link because of it."""
        size = frame.size
        if size + ENVELOPE_BYTES >= self.max_bytes:
            self.dropped += 1
            can_raise = size + ENVELOPE_BYTES < LARGEST_MESSAGE_BYTES
            fix = "Raise gateway.max_message_bytes on the nodes" if can_raise else "Send it in parts"
            raise ValueError(f"The packet is too large: {size} bytes, with a limit of {self.max_bytes}. {fix}")
        return size

    def take_messages(self, done: int) -> list[tuple[Message, int]]:
        """Returns the frames and `done` as one message, unless they exceed the node's limit.

        Each message comes with a size for `note_written`.
        """
        with self._lock:
            frames, self._frames = self._frames, []
            self._taken_bytes, self._bytes = self._bytes, 0
            self._first_taken_frame_at = self._first_frame_at
        if done:
            frames.append(Payload(f'["done",{done}]'))
        groups: list[list[Payload]] = []
        sizes: list[int] = []
        for frame in frames:
            frame_size = frame.size + 1
            if not sizes or sizes[-1] + frame_size > self.max_bytes:
                groups.append([])
                sizes.append(ENVELOPE_BYTES)
            groups[-1].append(frame)
            sizes[-1] += frame_size
        return [(as_message(group), size) for group, size in zip(groups, sizes, strict=True)]

    def note_written(self, size: int) -> None:
        self._taken_bytes = max(self._taken_bytes - size, 0)

    def close(self) -> None:
        """Drops the frames that were not sent: the next worker gets their events again."""
        with self._lock:
            self.has_lost_calls |= any(frame.text.startswith(CALLS) for frame in self._frames)
            self.is_closed, self._frames, self._bytes = True, [], 0


def as_message(frames: list[Payload]) -> Message:
    attachments = [attachment for frame in frames for attachment in frame.attachments]
    return [f"[{len(attachments)},{','.join(frame.text for frame in frames)}]", *attachments]
