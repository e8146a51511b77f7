"""Decides whether the last active worker may still save, after it has lost contact with the cluster. No I/O."""

import math
from collections.abc import Sequence
from typing import Any

# The key moves at the earliest so many seconds after the lease or the link has ended.
MOVE_DELAY = 1


def parse_tenure(token: str) -> tuple[int, str]:
    """Returns the number of a tenure, and its process."""
    number, _, process = token.partition(".")
    return int(number) if number.isdecimal() else 0, process


class LastTenure:
    """Times are by `time.monotonic`."""

    def __init__(self) -> None:
        # Whether no other process is known to have been active since this one.
        self.is_own = False
        # Includes this worker.
        self.worker_count = 1
        # A node of 0.2.0 sends none.
        self._token: str | None = None
        self._needed_witnesses = math.inf
        # The URLs of the nodes that are down, or know of no later tenure.
        self._witnesses: set[str] = set()
        self._had_standby = False
        self._exclusive_until = -math.inf

    def note_lease(self, lease: Sequence[Any], now: float) -> None:
        self._token, self._needed_witnesses = lease[4:6] or (None, math.inf)
        self.is_own = bool(lease[2] or self._token)
        self._witnesses.clear()
        self._had_standby |= self.is_own and self.worker_count > 1
        self._exclusive_until = now + lease[1] / 1000 + MOVE_DELAY

    def note_end_of_link(self, now: float) -> None:
        self._exclusive_until = min(self._exclusive_until, now + MOVE_DELAY)

    def note_failed_dial(self, url: str, is_refused: bool, tenure: str | None) -> None:
        """`tenure` is the latest one that the node knows."""
        if tenure and self._token:
            number, process = parse_tenure(tenure)
            own_number, own_process = parse_tenure(self._token)
            if number > own_number and process != own_process:
                self.is_own = False
        if is_refused or tenure:
            self._witnesses.add(url)
        else:
            self._witnesses.discard(url)

    def may_save(self, now: float) -> bool:
        has_no_successor = not self._had_standby or len(self._witnesses) >= self._needed_witnesses
        return self.is_own and (has_no_successor or now < self._exclusive_until)
