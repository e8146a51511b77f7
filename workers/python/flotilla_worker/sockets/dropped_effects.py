"""Drops the effects of the `disconnect` handler of a socket whose client is still connected."""

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from ..settings import log

# A task of the handler may announce a departure after a grace period. A task that lasts longer serves other clients.
TASK_SECONDS = 60


@dataclass
class Run:
    """One call of a handler. The tasks that it starts share this object."""

    ended_at: float = math.inf
    has_warned: bool = False


current_run: ContextVar[Run | None] = ContextVar("flotilla_drops_effects", default=None)


@contextmanager
def dropping_effects(is_dropping: bool = True) -> Iterator[None]:
    run = Run()
    token = current_run.set(run if is_dropping else None)
    try:
        yield
    finally:
        run.ended_at = time.monotonic()
        current_run.reset(token)


def drops_effects() -> bool:
    run = current_run.get()
    if run is None:
        return False
    if time.monotonic() < run.ended_at + TASK_SECONDS:
        return True
    if not run.has_warned:
        run.has_warned = True
        log.warning(
            "a task that was started at a handover had its effects dropped for %d s. Start shared tasks elsewhere",
            TASK_SECONDS,
        )
    return False
