"""Decides whether the last active worker may still save, after it has lost contact with the cluster. No I/O."""

import math
from collections.abc import Sequence
from typing import Any


def parse_tenure(token: str) -> tuple[int, str]:
    """Returns the number of a tenure, and its process."""
    number, _, process = token.partition(".")
    return int(number) if number.isdecimal() else 0, process


class LastTenure:
    def __init__(self) -> None:
        # Whether no other process is known to have been active since this one.
        self.is_own = False
        self._worker_count = 1
        # A node of 0.2.0 sends none.
        self._token: str | None = None
        self._needed_witnesses = math.inf
        # The URLs of the nodes that are down, or refuse links and know of no later tenure.
        self._witnesses: set[str] = set()
        self._had_standby = False

    def note_lease(self, lease: Sequence[Any]) -> None:
        self._token, self._needed_witnesses = lease[4:6] or (None, math.inf)
        self.is_own = bool(lease[2] or self._token)
        self._witnesses.clear()
        self.note_workers(self._worker_count)

    def note_workers(self, count: int) -> None:
        """`count` includes this worker. A frame that was read after the lease has expired counts too."""
        self._worker_count = count
        self._had_standby |= self.is_own and count > 1

    def note_failed_dial(self, url: str, is_refused: bool, tenure: str | None) -> None:
        """`tenure` is the latest one that the node knows."""
        self._note_tenure(tenure)
        if is_refused or tenure:
            self._witnesses.add(url)
        else:
            self._witnesses.discard(url)

    def note_accepted_dial(self, url: str, tenure: str | None) -> None:
        """A node that accepts workers can activate a standby at any moment, so it is not a witness."""
        self._note_tenure(tenure)
        self._witnesses.discard(url)

    def _note_tenure(self, tenure: str | None) -> None:
        if tenure and self._token:
            number, process = parse_tenure(tenure)
            own_number, own_process = parse_tenure(self._token)
            if number > own_number and process != own_process:
                self.is_own = False

    @property
    def may_save(self) -> bool:
        return self.is_own and (not self._had_standby or len(self._witnesses) >= self._needed_witnesses)
