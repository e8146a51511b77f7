"""With the placement "single", decides whether the broadcasts and changes of this worker reach the cluster."""

import logging
import os
import threading
from typing import Any

from ..calls.backlog import Backlog
from ..calls.kept_calls import KeptCalls
from ..link.outbox import Outbox
from ..link.payload import Payload
from ..settings import ConfigurationError

UNSENT = (
    "this worker has stopped, and %d queued emits or changes were not sent, because it was not the active worker. "
    "Emit before the disconnect handlers end, and let timers check is_active()"
)
LOST = (
    "an emit or a change is lost, because this worker has stopped and has no link. Without placement, the link stays "
    "from SIGTERM to the exit. Otherwise use an Emitter for such calls"
)


class StandbyEmits:
    """Sends, stores or drops each such frame. Any thread may call it."""

    def __init__(self, log: logging.Logger) -> None:
        choice = os.environ.get("FLOTILLA_STANDBY_EMITS", "").strip()
        if choice not in ("", "local", "cluster"):
            raise ConfigurationError(f"FLOTILLA_STANDBY_EMITS is {choice!r}. Set it to local or cluster")
        self.calls = KeptCalls(log)
        self._is_local = choice != "cluster"
        self._log = log
        self._backlog = Backlog(log, self.calls)
        self._outbox: Outbox | None = None
        self._is_single = self._has_key = self._has_let_go = False
        # By the last lease. A standby stays one while it has no link.
        self._is_standby = False
        self._has_stopped = False
        self._has_reported_loss = False
        # A signal handler can emit while its thread holds the lock.
        self._lock = threading.RLock()

    @property
    def is_active(self) -> bool:
        is_linked = self._outbox is not None and not self._outbox.is_closed
        return is_linked and not self._has_stopped and (not self._is_single or (self._has_key and not self._has_let_go))

    @property
    def is_muted(self) -> bool:
        return self._is_standby and self._is_local

    @property
    def is_full(self) -> bool:
        """Whether the next frame is dropped, because too many wait for a link."""
        return self._backlog.is_full and not self._open_outbox()

    @property
    def waiting_calls(self) -> int:
        return len(self._backlog)

    def _open_outbox(self) -> Outbox | None:
        if self._outbox and not self._outbox.is_closed and (not self._is_local or not self._is_single or self._has_key):
            return self._outbox
        return None

    def note_link(self, welcome: dict[str, Any], outbox: Outbox) -> None:
        with self._lock:
            self._outbox, self._is_single = outbox, welcome.get("placement") == "single"
            self._has_key = self._has_let_go = False
            self._is_standby &= self._is_single
            self._settle_backlog()

    def note_role(self, has_key: bool) -> None:
        """Called for each lease and each new socket."""
        with self._lock:
            # The active worker loses the key only with its sockets, or with its link.
            if self._is_single and not self._has_key and not self._has_let_go:
                self._has_key, self._is_standby = has_key, not has_key
                self._settle_backlog()

    def note_closing(self) -> None:
        """The close handlers of a handover begin. The worker keeps the key meanwhile, so their emits are sent."""
        with self._lock:
            self._has_let_go = True

    def note_release(self) -> None:
        """Only the first lease of the next link shows whether this worker is still the active one."""
        with self._lock:
            self._has_key = False

    def note_start(self) -> None:
        self._has_stopped = False

    def note_stop(self) -> None:
        with self._lock:
            self._has_stopped = True
            self.calls.note_stop()
            if self._is_single and self._is_local and self._backlog:
                self._has_reported_loss = True
                self._log.warning(UNSENT, len(self._backlog))
            elif self._backlog or (self._outbox and self._outbox.has_lost_calls):
                self.report_loss()

    def report_loss(self) -> None:
        if self._has_stopped and not self._has_reported_loss:
            self._has_reported_loss = True
            self._log.warning("%s", LOST)

    def _settle_backlog(self) -> None:
        if self.is_muted:
            self._backlog = Backlog(self._log, self.calls)
        elif outbox := self._open_outbox():
            self._backlog.move_to(outbox)

    def write(self, frame: Payload) -> None:
        with self._lock:
            outbox = self._open_outbox()
            # Another thread can close the outbox at any time.
            if not (outbox and outbox.write(frame)) and not self.is_muted:
                self._backlog.add(frame)
            if self._has_stopped and not self.is_muted and not self._open_outbox():
                self.report_loss()
