"""Fails the exit of a job whose calls still wait for the start of its server."""

import atexit
import functools
import sys
from typing import Any

from ..settings import log
from . import process

UNSENT = (
    "this process exits, and %d emits or changes of a server that has not started did not arrive. In a job, set "
    "FLOTILLA_PUSH_URL"
)


class FailingStream:
    """Python exits with 120 if its last flush of stderr fails.

    An `atexit` function has no other way to set the code, except `os._exit`, which would lose the job's buffered files.
    """

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def flush(self) -> None:
        self._stream.flush()
        if sys.is_finalizing():
            raise OSError


@functools.cache
def watch_exit() -> None:
    atexit.register(check_exit)


def check_exit() -> None:
    bridges = [server.bridge for server in process.servers]
    count = sum(len(bridge.outbound.held) for bridge in bridges)
    # A web server acts on the exit codes of its processes, and its children send the calls of a preloaded application.
    if not count or any(bridge.is_started for bridge in bridges) or process.is_part_of_web_server():
        return
    log.error(UNSENT, count)
    has_crashed = hasattr(sys, "last_value")
    if not has_crashed:
        sys.stderr = FailingStream(sys.stderr)
