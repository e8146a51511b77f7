"""Runs blocking handlers in threads or greenlets, and finds out when each has ended or begun to wait.

A worker reports an event as done at its handler's first wait, in the same message as the effects up to there.
asyncio and greenlets show this wait. For a thread, the system's view of it does.
"""

import importlib
import math
import re
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Coroutine, Hashable
from concurrent.futures import Future
from contextvars import Context, ContextVar
from typing import Any, NamedTuple, Protocol, TypeVar

from ..settings import log
from .deadlocks import DeadlockWatch
from .dispatcher import MAX_HELD_JOBS, MAX_HELD_SECONDS, Job

T = TypeVar("T")

# A handler that keeps waking up counts as waiting after so many probes that found it asleep. A probe counts several
# times if no other handler has run, because then this one was not waiting for the interpreter's lock.
MAX_SLEEPING_PROBES, QUIET_PROBE_WEIGHT = 20, 4
# A handler that has computed for so long counts as asleep.
MAX_CPU_SECONDS = 0.02
# The functions of Linux in which a thread sleeps, or waits for a socket.
KERNEL_WAITS = re.compile(rb"poll|select|nanosleep|sk_wait|wait_woken|unix_stream|wait_for_(connect|more_packets)")
# Seconds between two looks at these functions.
WAIT_CHECK_INTERVAL = 0.001
# After so many waiting handlers of one client in one turn, its remaining handlers start together.
MAX_WAITS = 4


def run_blocking(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that blocks instead of yielding."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a coroutine of a blocking server has yielded")


class Link(Protocol):
    @property
    def has_handed_over(self) -> bool: ...

    @property
    def has_unsent(self) -> bool: ...

    def report_progress(self) -> None:
        """Called between two handlers in greenlets."""

    def write_at_once(self, *, holds_done: bool = False) -> None:
        """Writes the effects so far, and `done` for the jobs that have started."""

    def write_calls(self) -> None:
        """With threads and the handover `reconnect`, writes the effects so far from the calling thread."""


class Submitted(NamedTuple):
    lane: Hashable
    job: Job
    is_exclusive: bool
    context: Context
    time: float
    number: int


class Progress:
    """How far the thread of one job has come. Created in that thread."""

    def __init__(self, job: int = 0, owner: object = None) -> None:
        """`job` is the job's number, unless it has waited. `owner` is its thread or greenlet."""
        self.job = job
        self.owner = owner
        self.is_running = self.is_still = False
        self.sleeping_probes = 0
        # For a killed worker, a join or a leave counts as the first wait.
        self.has_changed_rooms = False
        self._native_id = threading.get_native_id()
        self._first_cpu: float | None = None
        self._last_cpu: float | None = None

    def probe(self) -> None:
        """The thread is still if it is asleep and has not run since the last probe."""
        if self._native_id == threading.get_native_id():
            self.is_still = True  # A greenlet has let this one run.
            return
        is_runnable, cpu = self._read_state()
        self._first_cpu = self._first_cpu or cpu
        self.is_running = is_runnable and (cpu or 0) - (self._first_cpu or 0) < MAX_CPU_SECONDS
        self.is_still = not is_runnable and cpu is not None and cpu == self._last_cpu
        self._last_cpu = cpu

    def is_waiting(self) -> bool:
        """Whether the thread sleeps or waits for a socket. A futex proves nothing: it may be the interpreter's lock."""
        try:
            with open(f"/proc/self/task/{self._native_id}/wchan", "rb", buffering=0) as wchan:
                return KERNEL_WAITS.search(wchan.read()) is not None
        except OSError:
            return False

    def _read_state(self) -> tuple[bool, float | None]:
        """Whether the thread only lacks a core, and its CPU time. Only Linux tells."""
        try:
            with open(f"/proc/self/task/{self._native_id}/stat", "rb") as stat:
                is_runnable = stat.read().rpartition(b")")[2].startswith(b" R")
            with open(f"/proc/self/task/{self._native_id}/schedstat", "rb") as schedstat:
                nanoseconds = int(schedstat.read().split()[0])
            return is_runnable, nanoseconds / 1e9 or None
        except OSError:
            return False, None


class Lane:
    """The jobs of one connection. At most one thread takes jobs from it."""

    def __init__(self, key: Hashable) -> None:
        self.key = key
        self.jobs = deque[Submitted]()
        self.thread: object | None = None
        self.progress: Progress | None = None
        self.is_exclusive = False
        self.waits = 0
        # Whether a job that is not exclusive waits for the node, and keeps the lane.
        self.is_held = False


# The lane of the calling job, and the value that `Lane.thread` has while the job's thread serves that lane.
own_lane = ContextVar[tuple[Lane, object] | None]("flotilla_lane", default=None)


class Threads:
    """`submit` and `run_turn` are for the thread of the link."""

    def __init__(self, eio: Any) -> None:
        self.running = 0
        self.submitted_jobs = 0
        self.link: Link | None = None
        self.deadlocks = DeadlockWatch()
        self._eio = eio
        self._has_greenlets = eio.async_mode != "threading"
        self._caller = importlib.import_module("greenlet").getcurrent if self._has_greenlets else threading.get_ident
        # The jobs that are in no lane yet.
        self._submitted = deque[Submitted]()
        self._lanes: dict[Hashable, Lane] = {}
        # The lanes that the current turn waits for, in the order of their jobs.
        self._active: dict[Lane, None] = {}
        self._lock = threading.Lock()
        self._settled = eio.create_event()
        self._has_started_job = False
        self._last_started_job = 0
        self._has_unwritten_change = False
        self._native_id: int | None = None

    async def call(self, function: Callable[..., Any], *args: object) -> Any:
        return function(*args)

    def submit(self, lane: Hashable, job: Job, is_exclusive: bool, context: Context) -> None:
        self.submitted_jobs += 1
        self._submitted.append(Submitted(lane, job, is_exclusive, context, time.monotonic(), self.submitted_jobs))

    @property
    def started_jobs(self) -> int:
        queues = (self._submitted, *(lane.jobs for lane in self._active))
        return min((jobs[0].number - 1 for jobs in queues if jobs), default=self.submitted_jobs)

    def calling_job(self) -> int:
        """A handler can pass its context variables on to another thread or greenlet."""
        own = own_lane.get()
        progress = own[0].progress if own else None
        return progress.job if progress and progress.owner == self._caller() else 0

    def _fill_lanes(self) -> None:
        """Greenlets write during a turn, and `done` cannot leave out a frame. So their jobs must start in order.

        They do so if only the last lane gets several jobs. The other jobs wait for the next call.
        """
        last = None
        while self._submitted:
            key = self._submitted[0].lane
            lane = self._lanes.get(key)
            if self._has_greenlets and last and lane is not last and (lane in self._active or len(last.jobs) > 1):
                return
            if not lane:
                lane = self._lanes[key] = Lane(key)
                self._active[lane] = None
            lane.jobs.append(self._submitted.popleft())
            if len(lane.jobs) > MAX_HELD_JOBS:
                self._let_go(lane)
            if lane in self._active:
                last = lane

    def write_early(self, holds_done: bool) -> None:
        """The caller must not hold the lock of the sockets, which the link takes while it writes."""
        if self._has_greenlets:
            if self.link and threading.get_native_id() == self._native_id:
                self.link.write_at_once(holds_done=holds_done)
            return
        if link := self.link:
            link.write_calls()
        lane, thread = own_lane.get() or (None, None)
        if not holds_done and lane and (progress := lane.progress) and lane.thread is thread:
            progress.has_changed_rooms = True
        self._has_unwritten_change = True
        self._settled.set()

    def _write_changes(self) -> None:
        """With threads, writes during a turn if `done` can name exactly the events whose effects would leave."""
        with self._lock:
            have_all_changed = all(lane.progress and lane.progress.has_changed_rooms for lane in self._active)
            if self.link and have_all_changed and self._last_started_job <= self.started_jobs:
                self._has_unwritten_change = False
                self.link.write_at_once()

    async def wait(self, outcome: Future[Any], seconds: float) -> None:
        if not self._has_greenlets or threading.get_native_id() != self._native_id:
            return self._wait_in_lane(outcome, seconds)
        with self.deadlocks.waiting(sys._getframe()):
            self._wait_in_lane(outcome, seconds)

    def _wait_in_lane(self, outcome: Future[Any], seconds: float) -> None:
        """Ends the turn at once, so that the frame leaves. The lane keeps its thread, and so starts no other job."""
        lane, thread = own_lane.get() or (None, None)
        began = time.monotonic()
        if not lane or (held_until := self._hold(lane, thread)) is None:
            return self._block(outcome, seconds)
        try:
            self._block(outcome, min(seconds, held_until - began))
        finally:
            with self._lock:
                if lane.thread is thread and lane.is_held:
                    if outcome.done():
                        lane.is_held, lane.progress = False, Progress()
                        self._active[lane] = None
                    else:
                        self._let_go(lane)
        if not outcome.done():
            self._block(outcome, began + seconds - time.monotonic())

    async def wait_alone(self, outcome: Future[Any], seconds: float | None) -> None:
        self._block(outcome, math.inf if seconds is None else seconds)

    def _hold(self, lane: Lane, thread: object) -> float | None:
        """Returns the time until which the lane's jobs may wait, or `None` if a turn has passed the caller by."""
        with self._lock:
            if lane.thread is not thread or not lane.progress:
                return None
            lane.progress, lane.is_held = None, not lane.is_exclusive
            self._active.pop(lane, None)
            held_until = (lane.jobs[0].time if lane.jobs else time.monotonic()) + MAX_HELD_SECONDS
            if len(lane.jobs) > MAX_HELD_JOBS or held_until <= time.monotonic():
                self._let_go(lane)
            if not self._active:
                self._settled.set()
            return held_until

    def _let_go(self, lane: Lane) -> None:
        """Gives a held lane to another thread."""
        if lane.is_held:
            lane.is_held, lane.thread = False, None
            if lane.jobs:
                self._active[lane] = None
            else:
                self._remove(lane)

    def _block(self, outcome: Future[Any], seconds: float) -> None:
        if not self._has_greenlets or threading.get_native_id() == self._native_id:
            is_done = self._eio.create_event()
            outcome.add_done_callback(lambda _outcome: is_done.set())
            is_done.wait(None if seconds == math.inf else max(seconds, 0))
            return
        # A greenlet of the link cannot wake another thread.
        deadline = time.monotonic() + seconds
        while not outcome.done() and time.monotonic() < deadline:
            time.sleep(0.002)

    def run_turn(self) -> None:
        """Starts the submitted jobs, and returns when each of them has ended or waits."""
        self._native_id = threading.get_native_id()
        # A thread that waits for the interpreter's lock wakes up once in each switch interval. So it is not still.
        interval = 2 * sys.getswitchinterval()
        probe_at = None
        with self._lock:
            self._fill_lanes()
        while self._start_lanes():
            if self._has_greenlets:
                self._eio.sleep(0)
            else:
                if self._has_unwritten_change:
                    self._write_changes()
                probe_at = probe_at or time.monotonic() + 0.002
                if not self._settled.wait(min(probe_at - time.monotonic(), WAIT_CHECK_INTERVAL)):
                    self._pass_waiting_jobs()
                if time.monotonic() < probe_at:
                    continue
            self._probe()
            probe_at = time.monotonic() + interval
        self._has_unwritten_change = False

    def _pass_waiting_jobs(self) -> None:
        with self._lock:
            watched = [(lane, lane.progress) for lane in self._active if lane.progress]
        for lane, progress in watched:
            if progress.is_waiting():
                self._pass_by(lane, progress)

    def _probe(self) -> None:
        with self._lock:
            probed = [(lane, lane.progress) for lane in self._active if lane.progress]
            is_quiet, self._has_started_job = not self._has_started_job, False
        for _, progress in probed:
            progress.probe()
        # One still thread proves nothing while another runs: that one may hold a lock for a moment.
        are_still = all(progress.is_still for _, progress in probed)
        is_quiet = is_quiet and not any(progress.is_running for _, progress in probed)
        for lane, progress in probed:
            if not progress.is_running:
                progress.sleeping_probes += QUIET_PROBE_WEIGHT if is_quiet else 1
            if are_still or progress.sleeping_probes > MAX_SLEEPING_PROBES:
                self._pass_by(lane, progress)

    def _start_lanes(self) -> bool:
        with self._lock:
            self._settled.clear()
            if not self._active:
                self._fill_lanes()
            new = [lane for lane in self._active if not lane.thread]
            for lane in new:
                lane.thread = object()
            self.running += len(new)
            is_active = bool(self._active)
        for lane in new:
            while not self._start(lane, lane.thread):
                time.sleep(1)
        return is_active

    def _start(self, lane: Lane, thread: object) -> bool:
        try:
            self._eio.start_background_task(self._run, lane, thread)
        except RuntimeError as error:
            log.error("no thread for a handler, with %d running: %s", self.running, error)
            return False
        return True

    def _pass_by(self, lane: Lane, progress: Progress) -> None:
        """Goes on without a job that waits."""
        with self._lock:
            if lane.progress is not progress:
                return
            lane.progress = None
            if lane.is_exclusive:
                return self._active.pop(lane, None)
            lane.thread = None
            lane.waits += 1
            while lane.waits >= MAX_WAITS and lane.jobs and not lane.jobs[0].is_exclusive:
                single = Lane(object())
                single.jobs.append(lane.jobs.popleft())
                self._active[single] = None
            if not lane.jobs:
                self._remove(lane)

    def _remove(self, lane: Lane) -> None:
        self._lanes.pop(lane.key, None)
        self._active.pop(lane, None)
        if not self._active or self._has_unwritten_change:
            self._settled.set()

    def _run(self, lane: Lane, thread: object) -> None:
        while taken := self._take(lane, thread):
            try:
                taken.context.run(own_lane.set, (lane, thread))
                taken.context.run(run_blocking, taken.job())
            except BaseException:
                # `sys.exit` and the timeouts of gevent end only their handler.
                log.exception("a handler has terminated its thread")
            if self._pass_on(lane, thread):
                return

    def _pass_on(self, lane: Lane, thread: object) -> bool:
        """Lets a new thread take the place of this one, so that the lane's next job finds no thread-local state.

        Returns false if the process gets no further thread.
        """
        self._note_progress()
        with self._lock:
            if lane.thread is not thread or not lane.jobs:
                self._leave(lane, thread)
                return True
            # A turn must not take the end of this thread for a wait.
            lane.progress = None
        return self._start(lane, thread)

    def _note_progress(self) -> None:
        if self._has_greenlets and self.link:
            self.deadlocks.ticks += 1
            self.link.report_progress()

    def _take(self, lane: Lane, thread: object) -> Submitted | None:
        self._note_progress()
        with self._lock:
            if lane.thread is thread and lane.jobs:
                taken = lane.jobs.popleft()
                lane.is_exclusive = taken.is_exclusive
                self._last_started_job = max(self._last_started_job, taken.number)
                lane.progress, self._has_started_job = Progress(taken.number, self._caller()), True
                # After an exclusive job that has waited, no turn waits for the lane. Its next job must be watched.
                self._active[lane] = None
                return taken
            self._leave(lane, thread)
            return None

    def _leave(self, lane: Lane, thread: object) -> None:
        if lane.thread is thread:
            lane.progress = None
            self._remove(lane)
        self.running -= 1
