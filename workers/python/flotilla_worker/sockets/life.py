"""The life of a socket in both libraries: its phases, its ending, and the facts that `calls/rules.py` needs.

An emit of a `disconnect` handler during a handover is dropped, because the client is still connected. There are two
exceptions: an emit with a callback is sent, and so are the effects of `flotilla_worker` with placement.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum, auto

from ..calls.rules import Caller, Decision, Effect, Target, decide
from .dropped_effects import dropping_effects, drops_effects

# The reason for `disconnect` if the socket lives on in another worker.
HANDOVER = "handover"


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
    def __init__(self, origin: Origin, is_placed: bool) -> None:
        self.origin = origin
        # With placement, `disconnect` runs at every handover, because the application's copy of a document is stale.
        self.is_placed = is_placed
        self._phase = Phase.ADMITTING if origin is Origin.NEW else Phase.RESUMING
        self.cause: Cause | None = None
        self.runs_disconnect = False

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

    def end(self, cause: Cause, is_stopping: bool = False) -> bool:
        """Decides whether `disconnect` runs. The phase stays until the earlier handlers have had their turn.

        Returns false if the socket has a cause already. Only a refusal replaces that.
        """
        if self.cause and cause is not Cause.REFUSED:
            return False
        self.cause = cause
        is_given_up = cause in LOST if self._phase in CONNECTING else cause is Cause.HANDED_OVER and not self.is_placed
        self.runs_disconnect = cause is not Cause.REFUSED and not (is_given_up and is_stopping)
        return True

    @contextmanager
    def ending(self) -> Iterator[None]:
        """Surrounds `disconnect`. If the client lives on, `fate` drops the effects of the handler and its tasks."""
        try:
            with dropping_effects(self.cause is Cause.HANDED_OVER and not self.is_placed):
                yield
        finally:
            self.finish()

    @property
    def holds(self) -> bool:
        """Whether python-socketio's emits wait for the frame `connected`."""
        return self._phase in NOT_CONNECTED and not (self.cause and not self.runs_disconnect)

    @property
    def shares_session(self) -> bool:
        """The cluster's session can be newer than the copy of a second run, or of a socket that has left."""
        is_second_run = self.origin is Origin.TAKEN_OVER and self._phase is Phase.RESUMING
        has_left = self._phase is Phase.ENDED or self.cause in (Cause.REFUSED, *LOST)
        return (
            decide("session", "second run" if is_second_run else "other", "ended" if has_left else "connected")
            == "send"
        )


def fate(effect: Effect, caller: Life | None = None, target: Life | None = None) -> Decision:
    """`caller` is the socket whose handler causes the effect. `flotilla_worker` names none, and holds nothing."""
    is_muted = drops_effects()
    is_caller_open = not caller or (caller.phase is Phase.OPEN and not caller.cause)
    # Nearly all effects end here.
    if is_caller_open and not is_muted and (not target or target is caller):
        return "send"
    if decide(effect, caller_of(effect, caller, target, is_muted), state_of(effect, target)) == "drop":
        return "drop"
    is_early = (caller and caller.holds) or (target and target.holds)
    return "hold" if is_early and effect in ("emit", "ask") else "send"


def caller_of(effect: Effect, caller: Life | None, target: Life | None, is_muted: bool) -> Caller:
    """`is_muted` is true in `disconnect` of a socket whose client lives on, and in that handler's tasks."""
    if is_muted:
        # That handler may change its own copy of the session, but not the socket that has come back with the next link.
        return "other" if target and effect == "session" and target.cause in LOST else "stale disconnect"
    if caller and caller.phase in CONNECTING:
        # The first worker has greeted the client. The second run of `connect` may only turn it away.
        is_repeated = caller.origin is Origin.TAKEN_OVER and not (effect == "disconnect" and target is caller)
        return "second run" if is_repeated else "other"
    # With placement, `disconnect` runs at a handover, although the client is still connected.
    is_stale = caller and caller.is_placed and caller.cause is Cause.HANDED_OVER and caller.phase is not Phase.ENDED
    return "stale disconnect" if is_stale else "other"


def state_of(effect: Effect, target: Life | None) -> Target:
    # A leave could overtake the socket's end, and its user would leave the members without a grace period.
    if target and effect == "leave" and target.phase in GONE:
        return "ended"
    return "released" if target and target.phase is Phase.ENDED and target.cause is Cause.HANDED_OVER else "connected"
