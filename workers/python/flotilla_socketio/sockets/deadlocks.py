"""Logs a deadlock of greenlets: one waits for a join under a lock, and another blocks their thread on that lock."""

import contextlib
import traceback
from collections.abc import Iterator
from types import FrameType

from .. import patching
from ..settings import log
from ..stacks import stacks_by_thread

SECONDS = 5
STACK_LINES = 12
DEADLOCK = (
    "no greenlet has run for %d s, while one waits for a join or a leave. If the waiting greenlet holds a lock, this "
    "process hangs. Use monkey patching, or call confirm_rooms() only outside of locks.\nThe waiting call:\n%sThe "
    "blocked line:\n%s"
)


class DeadlockWatch:
    """No greenlet could write the report, so the first wait starts a thread of the system."""

    def __init__(self) -> None:
        # Grows while greenlets take turns.
        self.ticks = 0
        self._waiting: list[FrameType] = []
        self._thread: int | None = None

    @contextlib.contextmanager
    def waiting(self, frame: FrameType) -> Iterator[None]:
        if self._thread is None:
            self._thread = patching.thread_id()
            patching.start_thread(self._watch, ())
        self._waiting.append(frame)
        try:
            yield
        finally:
            self._waiting.remove(frame)

    def _watch(self) -> None:
        still_seconds = 0
        while still_seconds < SECONDS:
            ticks = self.ticks
            patching.sleep(1)
            waiting = self._waiting[:1]
            stack = stacks_by_thread().get(self._thread or 0) if waiting else None
            running = stack[0] if stack else None
            is_idle = not running or running.f_globals.get("__name__", "").startswith(("gevent.hub", "eventlet.hubs"))
            still_seconds = still_seconds + 1 if waiting and not is_idle and ticks == self.ticks else 0
        frames = (*waiting, running)
        log.error(DEADLOCK, SECONDS, *("".join(traceback.format_stack(frame, STACK_LINES)) for frame in frames))
