"""With the placement "single", keeps a process with old data from serving it, and from saving it at its exit."""

import contextlib
import logging
import math
import os
import signal
import sys
import threading
import time
from pathlib import Path
from typing import Any, NoReturn

from ..calls.outbound import Outbound
from .last_tenure import LastTenure
from .role import Role

# The close code for a worker whose turn has come, but whose data is old.
OLD_DATA = 4410
# EX_TEMPFAIL of sysexits.h.
RESTART_CODE = 75
# uvicorn and gunicorn do not start a process again that has ended with this code, and exit too.
STARTUP_FAILURE = 3
# The seconds in which waiting requests are refused.
LAST_RESPONSES = 0.15
# A process that has started no server in so many seconds is a job, which needs its own shutdown code.
LONGEST_START = 300
RESTART = (
    "this standby exits, because another worker has been active since it started, so its data may be stale. Its "
    "supervisor must start it again. If the application loads no data at startup, set FLOTILLA_TAKEOVER=immediate"
)
NO_SHUTDOWN = (
    "this worker stops without the application's shutdown code, because another worker may have been active since it "
    "started, so its data may be stale. If this process is a job, set FLOTILLA_ROLE=job"
)


def steady_seconds() -> float:
    """On Linux, this clock also counts a suspension, and /proc gives the start of a process by it."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) if sys.platform == "linux" else time.monotonic()


def start_of_process() -> float:
    """By `steady_seconds`. Without /proc, only the CPU time shows what has preceded this import."""
    with contextlib.suppress(OSError):
        # The 22nd field, which gVisor leaves at 0. The second field is a name in parentheses.
        if ticks := int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[19]):
            # The field is rounded down, which would make a prompt restart look older than the exit before it.
            return (ticks + 1) / os.sysconf("SC_CLK_TCK")
    return steady_seconds() - time.process_time()


# The process that has loaded the application. The children of a web server with --preload keep both values.
LOADER_PID = os.getpid()
STARTED_AT = start_of_process()


def exit_at_once(code: int, cause: str, log: logging.Logger) -> NoReturn:
    """Ends the process from any task or thread, without `finally` blocks and `atexit` functions."""
    try:
        log.warning("%s", cause)
        logging.shutdown()
        sys.stdout.flush()
    finally:
        os._exit(code)


def expects_standbys() -> bool:
    """Only a link tells the placement. Until then, the variables for standbys stand for "single"."""
    return any(os.environ.get(name, "").strip() for name in ("FLOTILLA_STANDBY_EMITS", "FLOTILLA_TAKEOVER"))


_has_started_worker = False


def note_worker_start() -> None:
    """A `Worker` handles the stop signals itself, also if its program has imported `flotilla_socketio`."""
    global _has_started_worker
    _has_started_worker = True


def may_be_starting() -> bool:
    """Whether a process without a running server may still become a worker."""
    if _has_started_worker:
        return False
    # Only the workers of Celery load this module. An application that sends tasks does not.
    return steady_seconds() - STARTED_AT < LONGEST_START and "celery.apps.worker" not in sys.modules


class Takeover:
    """Outlasts the links. Any thread may call it."""

    def __init__(self, is_immediate: bool, outbound: Outbound, log: logging.Logger) -> None:
        self.expects_standbys = expects_standbys()
        self.last_tenure = LastTenure()
        # Whether the node has confirmed the handover of this stopping worker, while the last tenure was its own.
        self._has_left_as_holder = False
        self.is_restarting = False
        self._is_immediate = is_immediate
        self._log = log
        # `takeover` of the last welcome.
        self._kind: str | None = "restart" if self.expects_standbys else None
        self._outbound = outbound

    def hello(self) -> dict[str, int]:
        return {} if self._is_immediate else {"age_ms": math.ceil(max(steady_seconds() - STARTED_AT, 0) * 1000)}

    def note_link(self, welcome: dict[str, Any]) -> None:
        self._kind = welcome.get("takeover")
        self._has_left_as_holder = False

    def note_release(self) -> None:
        """A worker that has just linked again has the last tenure before a lease makes it active."""
        self._has_left_as_holder = self.last_tenure.is_own

    @property
    def _has_left_as_active(self) -> bool:
        return self._has_left_as_holder or self._outbound.role is Role.RELEASED

    @property
    def is_awaited(self) -> bool:
        """Whether the standbys wait for the end of this worker's link, and so for its shutdown code."""
        return self._kind == "restart" and self._has_left_as_active and not self._is_immediate

    @property
    def may_have_old_data(self) -> bool:
        is_guarded = self._kind == "restart" or (self._kind == "warn" and self._outbound.role is Role.STANDBY)
        is_current = self._has_left_as_active or self.last_tenure.may_save
        return is_guarded and not is_current and not self._is_immediate

    @property
    def needs_witnesses(self) -> bool:
        """Whether the nodes' responses decide if this stopped worker may save."""
        is_guarded = self._kind == "restart" and not self._is_immediate
        return is_guarded and self.last_tenure.is_own and not self._has_left_as_active

    def exit_if_old(self) -> None:
        """Called after the handover of a process that will exit."""
        if self.may_have_old_data:
            exit_at_once(0, NO_SHUTDOWN, self._log)

    def restart(self) -> None:
        self.is_restarting = True
        self.last_tenure.is_own = False
        threading.Timer(LAST_RESPONSES, self._exit_for_restart).start()

    def _exit_for_restart(self) -> None:
        if os.getpid() == LOADER_PID:
            exit_at_once(RESTART_CODE, RESTART, self._log)
        # The parent would fork its old data again. The first process of a container ignores this signal.
        if sys.platform != "win32" and os.getppid() == LOADER_PID:
            with contextlib.suppress(OSError):
                os.kill(LOADER_PID, signal.SIGKILL)
        exit_at_once(STARTUP_FAILURE, RESTART, self._log)
