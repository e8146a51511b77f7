"""Ends the emits on a socket that a stopped worker has handed over, because the next worker sends the same."""

import math
import time

from ..link.outbox import Outbox
from ..settings import drain_seconds, log
from .life import Cause, Life

LATE_EMIT = (
    "this stopped worker still emits on a socket that it has handed over, and FLOTILLA_WORKER_DRAIN_TIMEOUT has "
    "passed. Such emits are dropped. A stop runs no disconnect handler, so cancel the socket's tasks when the worker "
    "has stopped. For an emit that must arrive, use worker.emit(..., to=socket.id)"
)


class LateEmits:
    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._deadline = math.inf
        self._has_warned = False

    def note_drain(self) -> None:
        """Called when the drain timeout begins."""
        self._deadline = time.monotonic() + drain_seconds()

    def drops(self, socket: Life) -> bool:
        # With placement, the link ends with the handover, and carries the emits of `disconnect` until then.
        is_lingering = socket.cause is Cause.HANDED_OVER and not socket.is_placed and not self._outbox.is_closed
        if not is_lingering or time.monotonic() < self._deadline:
            return False
        if not self._has_warned:
            self._has_warned = True
            log.warning(LATE_EMIT)
        return True
