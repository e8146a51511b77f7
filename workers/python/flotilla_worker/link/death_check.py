"""Decides when to ask other nodes whether the cluster has declared the link's node dead. No I/O."""

import math
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

from websockets.exceptions import InvalidStatus

# Seconds in which a node must respond.
CHECK_WAIT = 1
# A node without a lease repeats the frame `fenced` twice in so many seconds.
FENCED_SECONDS = 1
SILENT_HEARTBEATS = 1.5
ALIVE, DEAD = 409, 410


def is_check_response(error: Exception) -> bool:
    return isinstance(error, InvalidStatus) and error.response.status_code in (ALIVE, DEAD)


class DeathCheck:
    """For the node of one `welcome`."""

    def __init__(self, welcome: dict[str, Any]) -> None:
        self.fenced_at = -math.inf
        self.is_needed = False
        self._incarnation: str = welcome.get("incarnation") or ""
        self._longest_silence: float = SILENT_HEARTBEATS * welcome.get("heartbeat_ms", math.inf) / 1000
        self._is_running = False
        self._status = 0

    def starts(self, silent_seconds: float, now: float) -> bool:
        """If true, the caller dials each of `urls`, with pauses. Raises `TimeoutError` once the node is dead."""
        if self._status == DEAD:
            raise TimeoutError("the cluster has declared the node dead")
        self.is_needed = silent_seconds >= self._longest_silence or now < self.fenced_at + FENCED_SECONDS
        if self._is_running or not self.is_needed or not self._incarnation:
            return False
        self._is_running = True
        return True

    def urls(self, nodes: Iterator[str]) -> Iterator[str]:
        """Stays with a node as long as it responds."""
        url = ""
        while self.is_needed and self._status != DEAD:
            if not url or self._status != ALIVE:
                url = next(nodes)
            self._status = 0
            yield f"{url}?flotilla-incarnation={quote(self._incarnation)}"
        self._is_running = False

    def note_response(self, error: Exception) -> None:
        if isinstance(error, InvalidStatus):
            self._status = error.response.status_code
