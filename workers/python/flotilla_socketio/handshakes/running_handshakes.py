"""Gives the handshakes that run in the application's HTTP stack a deadline, and limits their number."""

import asyncio
import threading
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from ..calls.bridge import Bridge

T = TypeVar("T")

# In seconds. The official client gives a handshake up after 20.
RESPONSE_TIMEOUT = 25
MAX_THREADS = 2000
# For asyncio and greenlets.
MAX_TASKS = 10_000
ADVICE = "Check the HTTP middleware, and give the calls to its session store a timeout"
NO_RESPONSE = f"the application has not responded to a handshake within %d s, so the client must try again. {ADVICE}"
TOO_MANY = f"%d handshakes are waiting in the application, so new clients get status 503 and try again. {ADVICE}"


class RunningHandshakes:
    """Any thread may call it."""

    def __init__(self, bridge: "Bridge") -> None:
        self._bridge = bridge
        # Includes the threads and greenlets that are past their deadline, because nothing can stop them.
        self._count = 0
        # The deadline of each thread or greenlet by its `give_up`, the earliest first.
        self._deadlines = OrderedDict[Callable[[], object], float]()
        self._lock = threading.Lock()

    def has_room(self) -> bool:
        limit = MAX_THREADS if self._bridge.server.eio.async_mode == "threading" else MAX_TASKS
        if self._count < limit:
            return True
        self._bridge.warn_once("too many handshakes", TOO_MANY % limit)
        return False

    async def run(self, work: Awaitable[T], give_up: Callable[[], object]) -> T | None:
        """At the deadline, calls `give_up`, which must be unique to this call. The result is then `None`."""
        with self._lock:
            self._count += 1
        try:
            run = self._run_task if self._bridge.server.is_asyncio_based() else self._run_blocking
            return await run(work, give_up)
        finally:
            with self._lock:
                self._count -= 1

    async def _run_task(self, work: Awaitable[T], give_up: Callable[[], object]) -> T | None:
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT) as timeout:
                return await work
        except TimeoutError:
            if not timeout.expired():
                raise
        self._time_out(give_up)
        return None

    async def _run_blocking(self, work: Awaitable[T], give_up: Callable[[], object]) -> T | None:
        with self._lock:
            self._deadlines[give_up] = time.monotonic() + RESPONSE_TIMEOUT
        try:
            result = await work
        finally:
            with self._lock:
                is_in_time = self._deadlines.pop(give_up, None) is not None
        return result if is_in_time else None

    def expire(self, now: float) -> None:
        overdue = []
        with self._lock:
            while self._deadlines and next(iter(self._deadlines.values())) <= now:
                overdue.append(self._deadlines.popitem(last=False)[0])
        for give_up in overdue:
            self._time_out(give_up)

    def _time_out(self, give_up: Callable[[], object]) -> None:
        self._bridge.warn_once("no response", NO_RESPONSE % RESPONSE_TIMEOUT)
        give_up()
