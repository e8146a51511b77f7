"""Notices a stream in a background task, for which no handover waits."""

import logging
import time
from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary

# A task whose last emit is older has no stream.
RECENT_SECONDS = 5
CUT_STREAMS = (
    "%d background tasks still emit to clients, and the exit of this process will cut their streams. To let such a "
    "task finish, make its handler wait for it, and raise FLOTILLA_WORKER_DRAIN_TIMEOUT"
)


class Streams:
    """A *stream* consists of several emits of one task, thread or greenlet to the same target."""

    def __init__(self, log: logging.Logger, is_running: Callable[[Any], bool]) -> None:
        self._log = log
        self._is_running = is_running
        # The last target of each task, and when the task has last repeated a target.
        self._tasks = WeakKeyDictionary[object, tuple[object, float | None]]()

    def note_emit(self, task: object, target: object) -> None:
        """Called for an emit outside of handlers."""
        if task is not None and target:
            last_target, repeated_at = self._tasks.get(task, (None, None))
            self._tasks[task] = target, time.monotonic() if target == last_target else repeated_at

    def note_stop(self) -> None:
        tasks, self._tasks = self._tasks, WeakKeyDictionary()
        since = time.monotonic() - RECENT_SECONDS
        running = [task for reference in tasks.keyrefs() if (task := reference()) and self._is_running(task)]
        if count := sum((tasks[task][1] or since) > since for task in running):
            self._log.warning(CUT_STREAMS, count)
