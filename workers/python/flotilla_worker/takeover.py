"""With the placement "single", warns once if a standby takes over from another worker. No I/O."""

import logging
import time

from .other_applications import PROBE_EVENT
from .outbox import Outbox
from .payload import Frame

# An application imports this package at about the time at which it loads its data. A forked process keeps this time.
LOADED_AT = time.monotonic()
OLD_DATA = (
    "this standby takes over from another worker. It loaded its data %.0f s ago, at its start, and does not know what "
    "the other worker has changed since. An application that loads saved data at its start should run as one process: "
    "use `flotilla init --app-on ADDRESS`. See docs/production.md#an-application-for-one-process"
)
ANNOUNCEMENT = [PROBE_EVENT, "active"]


class Takeover:
    """A lease cannot show a takeover, because the first active worker of a cluster also begins as a standby."""

    def __init__(self, log: logging.Logger) -> None:
        self._log = log
        self._has_seen_other_active = False
        self._has_warned = False

    def note_other_active(self) -> None:
        self._has_seen_other_active = True

    def note_active(self) -> None:
        if self._has_seen_other_active and not self._has_warned:
            self._has_warned = True
            self._log.warning(OLD_DATA, time.monotonic() - LOADED_AT)


class Announcements:
    """Tells the standbys of `flotilla_worker` that another worker is active. One for each link.

    The other packages need no announcement: their standbys ask for the active worker's address.
    """

    def __init__(self, takeover: Takeover, outbox: Outbox) -> None:
        self._takeover = takeover
        self._outbox = outbox
        self._is_active = False
        self._is_due = False

    def receive(self, frame: Frame) -> None:
        match frame:
            case ["server_event", _, args, *_] if args == ANNOUNCEMENT:
                self._takeover.note_other_active()
            case ["workers", count, *_]:
                self._is_due = count > 1
            case ["lease", _, True, *_]:
                self._is_active = True
                self._takeover.note_active()
        if self._is_active and self._is_due:
            self._is_due = False
            self._outbox.send("server_emit", "/", ANNOUNCEMENT, 0)
