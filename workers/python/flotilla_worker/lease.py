"""The time for which a worker may keep its placement keys, and the progress of large messages that can extend it."""

import math
import time

from .compatibility import Compatibility
from .payload import Frame

# The next renewal can wait behind a large message. Its bytes may pause this long: the keys stay for a second more.
TRANSFER_PAUSE = 0.75


class Lease:
    """For the reader of a link. Times are by `time.monotonic`."""

    def __init__(self) -> None:
        self.ends_at = math.inf
        # Counts the reads that have completed neither a message nor a ping.
        self.partial_reads = 0
        self._is_cancelled = False

    def note_frames(self, frames: list[Frame]) -> None:
        for frame in frames:
            if frame[0] == "lease" and not self._is_cancelled:
                self.ends_at = time.monotonic() + frame[1] / 1000
            elif frame[0] == "released" or (frame[0] == "welcome" and not Compatibility(frame[1]).has("worker_lease")):
                self.ends_at, self._is_cancelled = math.inf, True

    def note_partial_read(self) -> None:
        self.partial_reads += 1
        self.ends_at = max(self.ends_at, time.monotonic() + TRANSFER_PAUSE)


class LeaseExpiredError(TimeoutError):
    def __init__(self) -> None:
        super().__init__("the node has not renewed the lease, so this worker has given up its placement keys")
