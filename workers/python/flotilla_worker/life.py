"""The life of a socket in both libraries: its phases, its ending, and the gate for the effects of its handlers.

An emit of a `disconnect` handler during a handover is dropped, because the client is still connected. There are two
exceptions: an emit with a callback is sent, and so are the effects of `flotilla_worker` with placement.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum, auto

from .compatibility import Compatibility
from .dropped_effects import dropping_effects, drops_effects

# The reason for `disconnect` if the socket lives on in another worker.
HANDOVER = "handover"


class Phase(Enum):
    ADMITTING = auto()  # A new socket waits for the verdict of `connect`.
    ACCEPTED = auto()  # It waits for the frame `connected`.
    RESUMING = auto()  # In place of both: `connect` runs for a socket that is connected already.
    OPEN = auto()
    ENDING = auto()  # The last handler runs.
    ENDED = auto()


class Cause(Enum):
    REFUSED = auto()
    DISCONNECTED = auto()
    REPLACED = auto()  # The client has recovered the socket on another connection.
    HANDED_OVER = auto()  # The client lives on in another worker, after a release or a lost link.
    LINK_LOST = auto()  # The client has ended with the link.


# The first three are the stages of the frame `connect`. A socket of another worker comes in the last stage, too.
Origin = Enum("Origin", "NEW UNSERVED RECOVERED TAKEN_OVER", start=0)
# `ASK` is an emit with a callback. `SESSION` is a call of the application, and `SHARE` sends what it has changed.
Effect = Enum("Effect", "EMIT ASK JOIN LEAVE DISCONNECT SESSION SHARE")
Fate = Enum("Fate", "SEND HOLD DROP")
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
        self.phase = Phase.ADMITTING if origin is Origin.NEW else Phase.RESUMING
        self.cause: Cause | None = None
        self.last_handler: str | None = None

    def end(self, cause: Cause, compatibility: Compatibility, is_stopping: bool = False, has_hook: bool = True) -> bool:
        """Chooses the last handler. The phase stays until the earlier handlers have had their turn.

        Returns false if the socket has a cause already. Only a refusal replaces that.
        """
        if self.cause and cause is not Cause.REFUSED:
            return False
        self.cause = cause
        is_given_up = cause in LOST if self.phase in CONNECTING else cause is Cause.HANDED_OVER and not self.is_placed
        if cause is Cause.REFUSED or (is_given_up and is_stopping):
            self.last_handler = None
        elif not is_given_up or compatibility.has("disconnect_in_surviving_worker"):
            self.last_handler = "disconnect"
        elif has_hook:
            self.last_handler = "on_handover"
        return True

    @contextmanager
    def ending(self) -> Iterator[None]:
        """Surrounds the last handler. If the client lives on, `fate` drops the effects of the handler and its tasks."""
        try:
            with dropping_effects(self.cause is Cause.HANDED_OVER and not self.is_placed):
                yield
        finally:
            self.phase = Phase.ENDED

    @property
    def holds(self) -> bool:
        """Whether python-socketio's emits wait for the frame `connected`."""
        return self.phase in NOT_CONNECTED and not (self.cause and not self.last_handler)


def fate(effect: Effect, caller: Life | None = None, target: Life | None = None) -> Fate:
    """`caller` is the socket whose handler causes the effect. `flotilla_worker` names none, and holds nothing."""
    is_dropped = drops_effects()
    # Nearly all effects end here.
    if not (
        is_dropped or (caller and (caller.cause or caller.phase is not Phase.OPEN)) or (target and target is not caller)
    ):
        return Fate.SEND
    if target and effect is Effect.SHARE:
        is_second_run = target.origin is Origin.TAKEN_OVER and target.phase is Phase.RESUMING
        is_dropped = is_second_run or target.phase is Phase.ENDED or target.cause in (Cause.REFUSED, *LOST)
    elif target and effect is Effect.SESSION:
        # A muted handler may change its own copy, but not the socket that has come back with the next link.
        is_dropped &= target.cause not in LOST
    elif target and effect is Effect.LEAVE and target.phase in GONE:
        # It could overtake the socket's end, and its user would leave the members without a grace period.
        is_dropped = True
    elif target and target.phase is Phase.ENDED and effect is Effect.DISCONNECT:
        # The link can outlast a handover, which the client must not notice.
        is_dropped |= target.cause is Cause.HANDED_OVER
    elif caller and caller.phase in CONNECTING:
        # The first worker has greeted the client. The second run of `connect` may only turn it away.
        is_dropped |= caller.origin is Origin.TAKEN_OVER and not (effect is Effect.DISCONNECT and target is caller)
    elif caller and caller.is_placed:
        is_dropped |= caller.cause is Cause.HANDED_OVER and caller.phase is not Phase.ENDED
    # A handler that waits for an answer would never end without it.
    if is_dropped and effect is not Effect.ASK:
        return Fate.DROP
    is_early = (caller and caller.holds) or (target and target.holds)
    return Fate.HOLD if is_early and effect in (Effect.EMIT, Effect.ASK) else Fate.SEND
