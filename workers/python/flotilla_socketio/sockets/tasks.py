"""Runs the handlers of an asyncio server as tasks, in the order of each connection's events."""

import asyncio
import contextlib
import contextvars
import inspect
import time
from collections.abc import Callable, Hashable, Iterator
from concurrent.futures import Future
from typing import Any

from flotilla_worker.calls.emit_runs import EmitRuns
from flotilla_worker.link.link import Uplink

from .dispatcher import MAX_HELD_JOBS, MAX_HELD_SECONDS, Job

# In a *pause*, an emit suspends its handler to let the link run. The connection's later jobs wait during so many pauses
# of a job. After that, the job counts as a stream, which a later event must be able to stop.
ORDERED_PAUSES = 4


class RunningJob:
    """A job that is not exclusive. Created in its task."""

    def __init__(self, lane: Hashable) -> None:
        self.task = asyncio.current_task()
        self.lane = lane
        self._pauses = 0

    def note_pause(self) -> bool:
        """Returns whether the later jobs of the lane must wait during this pause."""
        self._pauses += 1
        return self._pauses <= ORDERED_PAUSES


own_job = contextvars.ContextVar[RunningJob | None]("flotilla_job", default=None)


def calling_job() -> RunningJob | None:
    """Tasks that a handler creates inherit `own_job`, but are no jobs."""
    job = own_job.get()
    return job if job and job.task is asyncio.current_task() else None


class Lane:
    """Exists while a job of one connection makes the later jobs wait."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.users = 0
        # The jobs that wait for the node, and the event that makes the next job look again.
        self.waits = 0
        self.has_changed = asyncio.Event()

    @property
    def is_full(self) -> bool:
        return self.users - self.waits > MAX_HELD_JOBS


class Tasks:
    """Tasks start in the order of their creation."""

    def __init__(self, uplink: Uplink, runs: EmitRuns) -> None:
        self._runs = runs
        self._uplink = uplink
        self._lanes: dict[Hashable, Lane] = {}

    async def call(self, function: Callable[..., Any], *args: object) -> Any:
        result = function(*args)
        return await result if inspect.iscoroutine(result) else result

    def submit(self, lane: Hashable, job: Job, is_exclusive: bool, context: contextvars.Context) -> None:
        self._uplink.spawn(self._run(lane, job, is_exclusive), context)

    async def _run(self, key: Hashable, job: Job, is_exclusive: bool) -> None:
        if is_exclusive or key in self._lanes:
            deadline = time.monotonic() + MAX_HELD_SECONDS
            with self._use(key) as lane:
                if lane.is_full:
                    lane.has_changed.set()
                async with lane.lock:
                    while lane.waits and not lane.is_full and time.monotonic() < deadline:
                        lane.has_changed.clear()
                        with contextlib.suppress(TimeoutError):
                            async with asyncio.timeout(deadline - time.monotonic()):
                                await lane.has_changed.wait()
                    if is_exclusive:
                        return await job()
        own_job.set(RunningJob(key))
        await job()

    def write_early(self, holds_done: bool) -> None:
        began = time.monotonic()
        self._uplink.write_at_once(holds_done)
        # Otherwise the next emit could suspend because of a join.
        self._runs.excuse(time.monotonic() - began)

    def pausing(self) -> contextlib.AbstractContextManager[None]:
        """Surrounds all waits of one emit. No clock can tell a blocking handler from a starved one, so this counts."""
        job = calling_job()
        return self._hold(job.lane) if job and job.note_pause() else contextlib.nullcontext()

    async def wait(self, outcome: Future[Any], seconds: float) -> None:
        job = calling_job()
        with self._hold(job.lane) if job else contextlib.nullcontext():
            await self.wait_alone(outcome, seconds)

    async def wait_alone(self, outcome: Future[Any], seconds: float | None) -> None:
        await asyncio.wait([asyncio.wrap_future(outcome)], timeout=seconds)

    @contextlib.contextmanager
    def _hold(self, key: Hashable) -> Iterator[None]:
        with self._use(key) as lane:
            lane.waits += 1
            try:
                yield
            finally:
                lane.waits -= 1
                lane.has_changed.set()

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
