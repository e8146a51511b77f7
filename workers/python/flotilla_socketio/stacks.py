"""Reads the stacks of other threads safely.

Python 3.11 can collect garbage while it creates a frame object. `sys._current_frames` holds the lock of the list of
threads at that time. The whole process then hangs if the garbage has a `threading.local`, or if a finalizer lets
another thread run that needs this lock. Later versions collect only between two instructions.
"""

import contextlib
import gc
import os
import sys
from collections.abc import Iterator
from types import FrameType

_has_paused_collector = False


def callers(frame: FrameType | None) -> Iterator[FrameType]:
    while frame:
        yield frame
        frame = frame.f_back


def stacks_by_thread() -> dict[int, list[FrameType]]:
    """Each stack begins with its innermost frame."""
    with _paused_collector():
        return {thread: list(callers(top)) for thread, top in sys._current_frames().items()}


def all_frames() -> list[FrameType]:
    return [frame for stack in stacks_by_thread().values() for frame in stack]


@contextlib.contextmanager
def _paused_collector() -> Iterator[None]:
    global _has_paused_collector
    if sys.version_info >= (3, 12) or not gc.isenabled():
        yield
        return
    _has_paused_collector = True
    gc.disable()
    try:
        yield
    finally:
        _resume_collector()


def _resume_collector() -> None:
    global _has_paused_collector
    if _has_paused_collector:
        gc.enable()
        _has_paused_collector = False


# A child does not inherit the thread that would end the pause.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_resume_collector)
