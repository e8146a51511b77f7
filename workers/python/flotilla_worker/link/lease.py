"""The time for which a worker may keep its placement keys. No I/O.

A lease counts from the time at which the worker reads it. After a block or a pause, the frames that wait may be older
than a takeover. So once the lease has run out, it is *in doubt* until the node has answered a `confirm`.
"""

import enum
import math
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future

# A lease that is not renewed ends its link long before this many seconds have passed.
LONGEST_WAIT = 30


class Trust(enum.Enum):
    TRUSTED = enum.auto()
    IN_DOUBT = enum.auto()
    # The next lease is trusted.
    CONFIRMED = enum.auto()


class Lease:
    """Only the reader of a link changes it, and any thread may read it. Times are by `time.monotonic`."""

    def __init__(self) -> None:
        self.ends_at = math.inf
        # The number of the last `confirm` that the link must send.
        self.question = 0
        self._trust = Trust.TRUSTED
        self._can_confirm = False
        self._is_released = False
        self._has_link_ended = False
        self._change = Future[None]()

    def is_valid(self, now: float) -> bool:
        # In this order, because the reader begins the doubt before it extends the time.
        return now < self.ends_at and self._trust is Trust.TRUSTED

    async def until_valid(self, wait: Callable[[Future[None], float], Awaitable[object]]) -> bool:
        """Called before a handler starts. Returns false if it must not start, because the link has ended."""
        while True:
            change = self._change
            if self.is_valid(time.monotonic()):
                return True
            if self._has_link_ended:
                return False
            await wait(change, LONGEST_WAIT)

    def note_node(self, can_confirm: bool) -> None:
        """The worker can only trust the leases of a node of 0.2.0."""
        self._can_confirm = can_confirm
        if not can_confirm:
            self._trust = Trust.TRUSTED

    def renew(self, seconds: float, now: float) -> None:
        if self._is_released:
            return
        self.extend_to(now + seconds, now)
        if self._trust is Trust.CONFIRMED:
            self._trust = Trust.TRUSTED
        if self._trust is Trust.TRUSTED:
            self._wake_handlers()

    def extend_to(self, ends_at: float, now: float) -> None:
        if self._can_confirm and now >= self.ends_at:
            self._trust = Trust.IN_DOUBT
            self.question += 1
        self.ends_at = ends_at

    def confirm(self, question: int) -> None:
        if question == self.question and self._trust is Trust.IN_DOUBT:
            self._trust = Trust.CONFIRMED

    def release(self) -> None:
        """The worker has given up its keys, so it needs no lease."""
        self._is_released = True
        self.ends_at = math.inf
        self._trust = Trust.TRUSTED
        self._wake_handlers()

    def note_end_of_link(self) -> None:
        """Called when the reader has stopped. The present lease still runs out."""
        self._has_link_ended = True
        self._wake_handlers()

    def _wake_handlers(self) -> None:
        change, self._change = self._change, Future()
        change.set_result(None)
