"""Runs the handlers of an asyncio server as tasks, in the order of each connection's events."""

import asyncio
import contextlib
import contextvars
import inspect
from collections.abc import Callable, Hashable, Iterator
from concurrent.futures import Future
from typing import Any

from flotilla_worker.link import Uplink

from .dispatcher import Job


class Lane:
    """Exists while a job of one connection makes the later jobs wait."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.users = 0
        # The jobs that wait for the node, and the event for the end of such a wait.
        self.waits = 0
        self.wait_ended = asyncio.Event()


class Tasks:
    """Tasks start in the order of their creation."""

    def __init__(self, uplink: Uplink) -> None:
        self._uplink = uplink
        self._lanes: dict[Hashable, Lane] = {}
        self._loop: asyncio.AbstractEventLoop | None = None

    async def call(self, function: Callable[..., Any], *args: object) -> Any:
        result = function(*args)
        return await result if inspect.iscoroutine(result) else result

    def submit(self, lane: Hashable, job: Job, is_exclusive: bool, context: contextvars.Context) -> None:
        self._loop = asyncio.get_running_loop()
        self._uplink.spawn(self._run(lane, job, is_exclusive), context)

    async def _run(self, key: Hashable, job: Job, is_exclusive: bool) -> None:
        if is_exclusive or key in self._lanes:
            with self._use(key) as lane:
                async with lane.lock:
                    while lane.waits:
                        lane.wait_ended.clear()
                        await lane.wait_ended.wait()
                    if is_exclusive:
                        return await job()
        await job()

    async def wait(self, lane: Hashable, outcome: Future[Any], seconds: float) -> None:
        # The application can call from a second event loop, which must not touch the lanes.
        is_own_loop = asyncio.get_running_loop() is self._loop
        with self._hold(lane) if is_own_loop else contextlib.nullcontext():
            await asyncio.wait([asyncio.wrap_future(outcome)], timeout=seconds)

    @contextlib.contextmanager
    def _hold(self, key: Hashable) -> Iterator[None]:
        with self._use(key) as lane:
            lane.waits += 1
            try:
                yield
            finally:
                lane.waits -= 1
                lane.wait_ended.set()

    @contextlib.contextmanager
    def _use(self, key: Hashable) -> Iterator[Lane]:
        lane = self._lanes.get(key) or self._lanes.setdefault(key, Lane())
        lane.users += 1
        try:
            yield lane
        finally:
            lane.users -= 1
            if not lane.users:
                del self._lanes[key]
