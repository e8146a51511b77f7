"""The life of a socket in both libraries: its phases, its ending, and the facts that `calls/rules.py` needs.

An emit of a `disconnect` handler during a handover is dropped, because the client is still connected. There are two
exceptions: an emit with a callback is sent, and so are the effects of `flotilla_worker` with placement.
"""

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum, auto

from ..calls.rules import Caller, Decision, Effect, Target, decide
from ..link.payload import SocketRef
from .dropped_effects import dropping_effects, drops_effects

# The reason for `disconnect` if the socket lives on in another worker.
HANDOVER = "handover"
# For so many seconds, calls reach a socket that a running worker has handed over, if the recovery window is shorter.
HANDED_OVER_SECONDS = 120
# The socket whose `disconnect` handler, or one of that handler's tasks, is the caller.
ending_socket: ContextVar["Life | None"] = ContextVar("flotilla_ending_socket", default=None)


class Phase(Enum):
    ADMITTING = auto()  # A new socket waits for the verdict of `connect`.
    ACCEPTED = auto()  # It waits for the frame `connected`.
    RESUMING = auto()  # In place of both: `connect` runs for a socket that is connected already.
    OPEN = auto()
    ENDING = auto()  # `disconnect` runs.
    ENDED = auto()


class Cause(Enum):
    REFUSED = auto()
    DISCONNECTED = auto()
    REPLACED = auto()  # The client has recovered the socket on another connection.
    HANDED_OVER = auto()  # The client lives on in another worker, after a release or a lost link.
    LINK_LOST = auto()  # The client has ended with the link.


# The first three are the stages of the frame `connect`. A socket of another worker comes in the last stage, too.
Origin = Enum("Origin", "NEW UNSERVED RECOVERED TAKEN_OVER", start=0)
CONNECTING = (Phase.ADMITTING, Phase.RESUMING)
NOT_CONNECTED = (Phase.ADMITTING, Phase.ACCEPTED)
SERVED = (Phase.OPEN, Phase.ACCEPTED)
GONE = (Phase.ENDING, Phase.ENDED)
LOST = (Cause.HANDED_OVER, Cause.LINK_LOST)


class Life:
    def __init__(self, ref: SocketRef, origin: Origin, is_placed: bool) -> None:
        self.ref = ref
        self.origin = origin
        # With placement, `disconnect` runs at every handover, because the application's copy of a document is stale.
        self.is_placed = is_placed
        self._phase = Phase.ADMITTING if origin is Origin.NEW else Phase.RESUMING
        self.cause: Cause | None = None
        self.runs_disconnect = False
        # One item for each running handler of an event. Threads can share a list, but not a counter.
        self.running_handlers: list[str] = []
        # Whether the `connection` handler of `flotilla_worker` is running. After a handover, the next worker runs it.
        self.is_in_connection_handler = False
        self._was_interrupted = False
        self._reachable_until = 0.0

    @property
    def phase(self) -> Phase:
        return self._phase

    def admit(self) -> None:
        """The `connect` handler has let the client in."""
        if self._phase is Phase.ADMITTING:
            self._phase = Phase.ACCEPTED
        elif self._phase is Phase.RESUMING:
            self._phase = Phase.OPEN

    def accept_early(self) -> None:
        """With `always_connect`, a new socket gets its verdict before its `connect` handler runs."""
        self._phase = Phase.RESUMING

    def open(self) -> None:
        """The node has connected a new socket."""
        self._phase = Phase.OPEN

    def note_late_verdict(self, is_admitted: bool) -> None:
        """`connect` has returned for a socket that this worker has given up. Only `disconnect` may follow."""
        self._phase = Phase.OPEN if is_admitted and self.runs_disconnect else Phase.ENDED

    def begin_ending(self) -> bool:
        """Returns whether the caller must run `disconnect` now, inside `ending`. That is true at most once."""
        if self._phase in CONNECTING:
            # With `always_connect`, `connect` still waited for the frame `connected`.
            self.finish()
        if self._phase not in SERVED:
            return False
        self._phase = Phase.ENDING
        return True

    def finish(self) -> None:
        """No further handler starts for this socket."""
        self._phase = Phase.ENDED

    def end(self, cause: Cause, is_stopping: bool = False, is_final: bool = False) -> bool:
        """Decides whether `disconnect` runs. The phase stays until the earlier handlers have had their turn.

        Returns false if the socket has a cause already. Only a refusal replaces that.
        `is_final` says that the client or the application has disconnected the socket, so that it cannot recover.
        """
        if self.cause and cause is not Cause.REFUSED:
            return False
        self.cause = cause
        link = self.ref.link
        if cause is Cause.HANDED_OVER:
            # With placement, a planned handover ends the socket while its number is still valid.
            seconds = 0 if self.is_placed and not link.is_closed else max(link.recovery_seconds, HANDED_OVER_SECONDS)
        else:
            seconds = (
                link.recovery_seconds if self.ref.has_recovery and cause is not Cause.REFUSED and not is_final else 0
            )
        self.ref.is_stale = seconds > 0 and self._phase is Phase.OPEN and link.outbound.takes_names
        self.ref.is_unreachable = not self.ref.is_stale
        self._was_interrupted = cause is Cause.HANDED_OVER and self.is_in_connection_handler
        self._reachable_until = time.monotonic() + seconds
        is_given_up = cause in LOST if self._phase in CONNECTING else cause is Cause.HANDED_OVER and not self.is_placed
        self.runs_disconnect = cause is not Cause.REFUSED and not (is_given_up and is_stopping)
        return True

    @contextmanager
    def ending(self) -> Iterator[None]:
        """Surrounds `disconnect`. If the client lives on, `fate` drops the effects of the handler and its tasks."""
        token = ending_socket.set(self)
        try:
            with dropping_effects(self.cause is Cause.HANDED_OVER and not self.is_placed):
                yield
        finally:
            ending_socket.reset(token)
            self.finish()

    @property
    def holds(self) -> bool:
        """Whether python-socketio's emits wait for the frame `connected`."""
        return self._phase in NOT_CONNECTED and not (self.cause and not self.runs_disconnect)

    @property
    def shares_session(self) -> bool:
        """The cluster's session can be newer than the copy of a second run, or of a socket that has ended for good."""
        if self.ref.is_stale:
            return fate("session", target=self) != "drop"
        is_second_run = self.origin is Origin.TAKEN_OVER and self._phase is Phase.RESUMING
        return not (is_second_run or self._phase is Phase.ENDED or self.cause in (Cause.REFUSED, *LOST))

    def state(self, effect: Effect) -> Target:
        link = self.ref.link
        now, overdue_at = time.monotonic(), link.outbound.overdue_at
        is_released = self._phase is Phase.ENDED and overdue_at < math.inf
        if is_released and self.cause is Cause.HANDED_OVER and not self.is_placed and not link.is_closed:
            return "overdue" if now >= overdue_at else "released"
        if not self.ref.is_stale:
            # A leave could overtake the socket's end, and its user would leave the members without a grace period.
            if effect == "leave" and self._phase in GONE:
                return "ended"
            return "released" if self._phase is Phase.ENDED and self.cause is Cause.HANDED_OVER else "connected"
        is_duplicate = self._was_interrupted and effect not in ("leave", "disconnect")
        if is_duplicate or now >= self._reachable_until or (is_released and now >= overdue_at):
            return "ended"
        # The application's shutdown code runs after the handlers for which the handover waits.
        if is_released and not self.running_handlers:
            return "released"
        # With the placement "single", the role says whether the key has moved.
        return "key moved" if self.is_placed and link.is_closed and not link.outbound.is_single else "away"


def fate(effect: Effect, caller: Life | None = None, target: Life | None = None) -> Decision:
    """`caller` is the socket whose handler causes the effect. `flotilla_worker` names none, and holds nothing."""
    is_muted = drops_effects()
    is_caller_open = not caller or (caller.phase is Phase.OPEN and not caller.cause)
    # Nearly all effects end here.
    if is_caller_open and not is_muted and (not target or target is caller):
        return "send"
    state = target.state(effect) if target else "connected"
    if decide(effect, caller_of(effect, caller, target, is_muted), state) == "drop":
        return "drop"
    is_early = (caller and caller.holds) or (target and target.holds)
    return "hold" if is_early and effect in ("emit", "ask") else "send"


def caller_of(effect: Effect, caller: Life | None, target: Life | None, is_muted: bool) -> Caller:
    """`is_muted` is true in `disconnect` of a socket whose client lives on, and in that handler's tasks."""
    if is_muted:
        return "stale disconnect"
    if caller and caller.phase in CONNECTING:
        # The first worker has greeted the client. The second run of `connect` may only turn it away.
        is_repeated = caller.origin is Origin.TAKEN_OVER and not (effect == "disconnect" and target is caller)
        return "second run" if is_repeated else "other"
    # With placement, `disconnect` runs at a handover, although the client is still connected.
    if caller and caller.is_placed and caller.cause is Cause.HANDED_OVER and caller.phase is not Phase.ENDED:
        return "stale disconnect"
    return "own disconnect" if target and target is ending_socket.get() else "other"
