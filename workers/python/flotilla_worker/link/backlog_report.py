"""Warns and tells the node if a worker's frames pile up in its outbox. No I/O."""

import math
import threading

from ..settings import log
from .outbox import Outbox

# Seconds between two looks at the outbox, and between two warnings.
LOOK_INTERVAL, WARNING_INTERVAL = 1, 60
MIN_BYTES = 64 * 2**10
# A warning needs so many looks in a row that find old frames. A blocked event loop causes only one such look.
SLOW_LOOKS = 3
PILE_UP = (
    "emits pile up in this worker: %d bytes wait for the node, the oldest for %.0f s. Acks are queued behind them. "
    "Emit less, or add nodes or bandwidth"
)


class BacklogReport:
    """The reader of a link calls `look`, and its writer `take_message`."""

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._next_look = -math.inf
        self._next_warning = -math.inf
        self._slow_looks = 0
        self._was_large = False
        # The bytes and milliseconds of the report that waits for the writer.
        self._unsent: tuple[int, int] | None = None
        self._lock = threading.Lock()

    def look(self, now: float) -> None:
        if now < self._next_look:
            return
        self._next_look = now + LOOK_INTERVAL
        size, seconds = self._outbox.backlog(now)
        is_large = size >= MIN_BYTES
        self._slow_looks = self._slow_looks + 1 if is_large and seconds >= LOOK_INTERVAL else 0
        if self._slow_looks >= SLOW_LOOKS and now >= self._next_warning:
            self._next_warning = now + WARNING_INTERVAL
            log.warning(PILE_UP, size, seconds)
        if is_large or self._was_large or self._outbox.outbound.dropped:
            with self._lock:
                self._unsent = (size, round(seconds * 1000))
            self._outbox.wake()
        self._was_large = is_large

    def take_message(self) -> str | None:
        """The report is a message of its own, so that it can overtake the frames that it is about."""
        if not self._unsent:
            return None
        with self._lock:
            size, milliseconds = self._unsent
            self._unsent = None
        dropped = self._outbox.outbound.dropped
        self._outbox.outbound.dropped -= dropped
        return f'[0,["backlog",{size},{milliseconds},{dropped}]]'
