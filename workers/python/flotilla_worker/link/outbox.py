"""The frames that wait for one link. Any thread may add frames; only the link takes them."""

import time
from collections.abc import Callable

from ..calls.handler_runs import Run
from ..calls.outbound import Outbound
from ..calls.packet_limits import PacketLimits
from ..settings import log
from .payload import REMOVAL, Payload, encode_frame

# Room in a message for its brackets and the number of one call, and for each further number.
ENVELOPE_BYTES, NUMBER_BYTES = 32, 17
# A sender that can wait lets the link write when this much has gathered.
FULL_BYTES = 2**18
# The highest value of `gateway.max_message_bytes`.
LARGEST_MESSAGE_BYTES = 16 * 2**20
# How the frames of emits and changes begin.
CALLS = ('["emit', '["send', '["join', '["leave', '["disconnect', '["sockets_', '["where')

# A text message, followed by its attachments.
Message = list[str | bytes]


class Outbox:
    def __init__(
        self, max_bytes: int, wake: Callable[[], None], outbound: Outbound, calling_job: Callable[[], int]
    ) -> None:
        """`wake` is called when the outbox is no longer empty. For `calling_job`, see `Host`."""
        self.max_bytes = max_bytes
        self.wake = wake
        self.packet_limits = PacketLimits()
        self.is_closed = False
        self.recovery_seconds = 0.0
        # Whether `close` has dropped a call of the application.
        self.has_lost_calls = False
        # The jobs whose frames will leave with the `done` of their event. Without that, the next worker runs them.
        self.immediate_jobs: set[int] = set()
        # With the handover `seamless`: the run for the event that the link passes on now.
        self.run: Run | None = None
        self.outbound = outbound
        self._done_frames = 0
        self._calling_job = calling_job
        # Each frame with its size, and its sequence number or 0.
        self._frames: list[tuple[Payload, int, int]] = []
        self._bytes = 0
        self._first_frame_at = 0.0
        # The same two values for the messages that the link has taken, but not yet written.
        self._taken_bytes = 0
        self._first_taken_frame_at = 0.0
        self._lock = outbound.lock

    @property
    def is_full(self) -> bool:
        return self._bytes > FULL_BYTES

    def backlog(self, now: float) -> tuple[int, float]:
        """The bytes that are not written yet, and the age of the oldest in seconds."""
        with self._lock:
            size = self._taken_bytes + self._bytes
            since = self._first_taken_frame_at if self._taken_bytes else self._first_frame_at
        return size, max(now - since, 0) if size else 0

    def send(self, kind: str, *elements: object) -> None:
        self.write(encode_frame(kind, *elements))

    def write(self, frame: Payload, is_immediate: bool = False) -> None:
        """A closed link drops all but the calls of reachable sockets. For `is_immediate`, see `Outbound.send`."""
        is_call = frame.kind == REMOVAL or (frame.kind and (not frame.socket or frame.socket.is_connected))
        if is_call and (not self.is_closed or (frame.socket and not frame.socket.is_unreachable)):
            self.outbound.send(frame, is_immediate)
            return
        size = self.check(frame)
        with self._lock:
            is_first = not self.is_closed and self.append(frame, size, 0)
        if is_first:
            self.wake()

    def append(self, frame: Payload, size: int, sequence: int) -> bool:
        """Needs the lock. Returns whether the caller must call `wake` after releasing it."""
        self._frames.append((frame, size, sequence))
        self._bytes += size
        if is_first := len(self._frames) == 1:
            self._first_frame_at = time.monotonic()
        return is_first

    def is_immediate(self) -> bool:
        return self._calling_job() in self.immediate_jobs if self.immediate_jobs else False

    def fits(self, frame: Payload) -> bool:
        """Like `check`, for a frame whose caller has returned."""
        try:
            return bool(self.check(frame))
        except ValueError as error:
            log.warning("an emit was dropped: %s", error)
            return False

    def check(self, frame: Payload) -> int:
        """Returns the size of a frame, or raises `ValueError` if the node would end the link because of it."""
        size = frame.size
        if size + ENVELOPE_BYTES >= self.max_bytes:
            self.outbound.dropped += 1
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
                self._done_frames += done
                text = f'["done",{done}]'
                frames.append((Payload(text), len(text), self.outbound.number_done(self._done_frames)))
        messages: list[tuple[Message, int]] = []
        texts: list[str] = []
        attachments: list[bytes] = []
        total = ENVELOPE_BYTES
        for frame, size, number in frames:
            needed = size + (NUMBER_BYTES if number else 1)
            if total + needed > self.max_bytes and texts:
                messages.append((as_message(texts, attachments), total))
                texts, attachments, total = [], [], ENVELOPE_BYTES
            if number:
                texts.append(str(number))
            texts.append(frame.text)
            attachments += frame.attachments
            total += needed
        if texts:
            messages.append((as_message(texts, attachments), total))
        return messages

    def note_written(self, size: int) -> None:
        self._taken_bytes = max(self._taken_bytes - size, 0)

    def close(self) -> None:
        """Drops the unsent frames. The next link resends the calls, and the next worker gets the open events."""
        with self._lock:
            self.has_lost_calls |= any(frame.text.startswith(CALLS) for frame, _, _ in self._frames)
            self.is_closed, self._frames, self._bytes = True, [], 0


def as_message(texts: list[str], attachments: list[bytes]) -> Message:
    return [f"[{len(attachments)},{','.join(texts)}]", *attachments]
