"""Notices a task that keeps emitting without a suspension, as in a loop over a synchronous iterator.

The link runs in the same event loop. So these emits stay in the worker, and the node receives no heartbeat.
"""

import asyncio
import logging
import threading
import time

# An emit is overdue if the task has blocked the loop for so many seconds since an earlier emit.
OVERDUE_SECONDS = 0.01
# A run gets a warning after so many seconds and overdue emits. A pause of the process makes only one emit overdue.
WARNING_SECONDS = 0.25
WARNING_EMITS = 2
BLOCKED = (
    "a handler keeps emitting without yielding to the event loop, as in a loop over a synchronous iterator. Its emits "
    "and all other clients wait until it ends. Call `await socket.drain()` or `await asyncio.sleep(0.001)` after each "
    "emit"
)


class EmitRuns:
    """A *run* consists of the emits of one task in one iteration of the loop."""

    def __init__(self, log: logging.Logger) -> None:
        # Of the current run.
        self._overdue_emits = 0
        self._log = log
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: int | None = None
        self._task: object = None
        self._began = 0.0
        self._overdue_at = 0.0
        self._has_warned = False

    def note_loop(self) -> None:
        """Called in the loop of the link. The emits of other threads block nothing."""
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._task = None

    def note_emit(self) -> bool:
        """Returns whether this emit is overdue."""
        if threading.get_ident() != self._thread or not (self._loop and self._loop.is_running()):
            return False
        now = time.monotonic()
        # A callback of the loop has no task.
        task = asyncio.current_task(self._loop) or self._loop
        if task is not self._task:
            if self._task is None:
                self._loop.call_soon(self._end_run)
            self._task = task
            self._began = now
            self._overdue_at = now + OVERDUE_SECONDS
            self._overdue_emits = 0
        if now < self._overdue_at:
            return False
        self._overdue_at = now + OVERDUE_SECONDS
        self._overdue_emits += 1
        return True

    def excuse(self, seconds: float) -> None:
        """The link has taken this time. A busy system often pauses a process at a write."""
        self._overdue_at += seconds

    def resume(self) -> None:
        """Continues a run after an overdue emit has suspended, so that the next slow emit is overdue, too."""
        self.note_emit()

    def warn(self) -> None:
        """Called for an overdue emit that cannot suspend."""
        is_long = self._overdue_emits >= WARNING_EMITS and time.monotonic() - self._began >= WARNING_SECONDS
        if is_long and not self._has_warned:
            self._has_warned = True
            self._log.warning(BLOCKED)

    def _end_run(self) -> None:
        self._task = None
