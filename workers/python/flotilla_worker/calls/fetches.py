"""The open calls of `fetch_sockets`: asks again until all nodes have answered."""

import asyncio
import contextlib
import time
from collections.abc import Callable, Coroutine
from typing import Any

from ..settings import log
from .refusals import ClusterError

Rows = list[dict[str, Any]]

MAX_CALLS = 100_000
# Seconds between two attempts, at first and at most, and after which a wait is logged.
RETRY_PAUSE, MAX_RETRY_PAUSE, LONG_WAIT = 0.25, 4, 5


class Fetches:
    def __init__(self, linked: asyncio.Event) -> None:
        self._linked = linked
        self._open = 0
        self._long_waits: set[object] = set()
        self._has_ended = False

    async def fetch(self, attempt: Callable[[], Coroutine[Any, Any, Rows]]) -> Rows:
        """Repeats `attempt` while it raises `ConnectionError`."""
        if self._open >= MAX_CALLS:
            raise ClusterError(f"{MAX_CALLS} calls of fetch_sockets are already waiting for the cluster", "TooManyAsks")
        self._open += 1
        timer = asyncio.get_running_loop().call_later(LONG_WAIT, self._note_long_wait, attempt)
        called_at = time.monotonic()
        try:
            while True:
                with contextlib.suppress(ConnectionError):
                    return await attempt()
                # Each attempt loads the nodes that do answer, so the pause grows with the wait.
                await self._pause(min((time.monotonic() - called_at) / 20, MAX_RETRY_PAUSE))
        finally:
            self._open -= 1
            self._long_waits.discard(attempt)
            timer.cancel()

    async def _pause(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while not self._has_ended:
            await asyncio.sleep(RETRY_PAUSE)
            if self._linked.is_set() and time.monotonic() >= until:
                return
        raise asyncio.CancelledError

    def _note_long_wait(self, call: object) -> None:
        if not self._long_waits:
            cause = "a node that does not answer, or a large result" if self._linked.is_set() else "a link to a node"
            log.warning("fetch_sockets has waited %d s for %s. It is still waiting", LONG_WAIT, cause)
        self._long_waits.add(call)

    def end(self) -> None:
        """Cancels all calls, because no link will follow."""
        self._has_ended = True
