"""The frames that any node can carry out, while a worker has no link."""

import logging

from ..link.outbox import Outbox
from ..link.payload import REMOVAL, Payload
from .kept_calls import MAX_BYTES, KeptCalls, limit_for

FULL = "%d MiB of emits wait for a node of FLOTILLA_URL. Further %s are dropped"


class Backlog:
    """Shares its limit with the kept calls. Its owner guards it with a lock."""

    def __init__(self, log: logging.Logger, calls: KeptCalls) -> None:
        self._log = log
        self._calls = calls
        self._frames: list[Payload] = []
        self._bytes = 0
        self._dropped = 0
        # The limits that have had their warning.
        self._exceeded: set[int] = set()

    def __len__(self) -> int:
        return len(self._frames)

    @property
    def is_full(self) -> bool:
        return self._bytes + self._calls.bytes > MAX_BYTES

    def add(self, frame: Payload) -> None:
        limit = limit_for(frame)
        if self._bytes + self._calls.bytes <= limit:
            self._frames.append(frame)
            self._bytes += frame.size
            return
        self._dropped += 1
        if limit not in self._exceeded:
            self._exceeded.add(limit)
            self._log.warning(FULL, limit >> 20, "leaves and disconnects" if frame.call == REMOVAL else "ones")

    def move_to(self, outbox: Outbox) -> None:
        frames, self._frames, self._bytes = self._frames, [], 0
        outbox.dropped += self._dropped
        self._dropped = 0
        self._exceeded.clear()
        for frame in frames:
            try:
                outbox.write(frame)
            except ValueError as error:
                self._log.warning("an emit was dropped: %s", error)
