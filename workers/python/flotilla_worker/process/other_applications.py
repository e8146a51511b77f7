"""Warns if workers without FLOTILLA_APPLICATION have different handlers. The nodes cannot tell such workers apart."""

import logging
import os
import zlib
from collections.abc import Callable, Iterable

from ..link.frames import Frame
from ..link.outbox import Outbox
from ..settings import worker_name

# No package shows this server event to its application.
PROBE_EVENT = "$flotilla:probe"
OTHER_HANDLERS = (
    "the worker %r has other handlers than this one. If it is another application, each gets clients of the other. "
    "Set FLOTILLA_APPLICATION to the name of your application, which also ends this warning for a new version"
)


class OtherApplications:
    def __init__(self, handlers: Callable[[], Iterable[tuple[str, object]]], log: logging.Logger) -> None:
        """`handlers` returns the namespace and the event of each."""
        self._handlers = handlers
        self._log = log
        self._is_watching = not os.environ.get("FLOTILLA_APPLICATION")
        self._digest: int | None = None
        self._has_told = False

    def receive(self, frame: Frame, outbox: Outbox) -> None:
        """Takes `workers` and `server_event`. A worker speaks at most twice, so large clusters stay quiet."""
        if not self._is_watching:
            return
        # Handlers that an application adds while it runs do not count.
        self._digest = self._digest or zlib.crc32(ascii(sorted(map(str, self._handlers()))).encode())
        match frame:
            case ["workers", count, *_] if count > 1 and not self._has_told:
                self._tell(outbox)
            case ["server_event", _, [event, name, digest], *_] if event == PROBE_EVENT and digest != self._digest:
                self._is_watching = False
                self._log.warning(OTHER_HANDLERS, name)
                self._tell(outbox)

    def _tell(self, outbox: Outbox) -> None:
        self._has_told = True
        outbox.send("server_emit", "/", [PROBE_EVENT, worker_name(), self._digest], 0)
