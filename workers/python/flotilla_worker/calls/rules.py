"""The rules that decide whether a call of the application is sent, held or dropped. `rules.js` has the same ones."""

from typing import Literal

from ..standby.role import Role

# "ask" is an ack, or an emit that wants one.
Effect = Literal["emit", "ask", "join", "leave", "session", "disconnect"]
Caller = Literal["other", "own disconnect", "stale disconnect", "second run"]
# "cluster" stands for rooms and other workers. A socket is "away" if it has ended in this worker, but may recover or
# be connected elsewhere. Once the worker stops, such a socket is "released", and after the drain timeout "overdue".
Target = Literal["cluster", "connected", "away", "released", "overdue", "key moved", "ended"]
Decision = Literal["send", "hold", "drop"]


def decide(
    effect: Effect, caller: Caller, target: Target, role: Role = Role.ACTIVE, is_linked: bool = True
) -> Decision:
    # After a handover, the client of a `disconnect` handler is still connected, so nobody may hear that it has left.
    if caller == "stale disconnect" and effect != "ask":
        return "drop"
    # The second run of a `connect` handler would restore what the backend has removed since the first run.
    if caller == "second run" and effect != "ask":
        return "drop"
    if target == "connected":
        return "send"
    if target == "ended":
        return "drop"
    # A `disconnect` handler cleans up its own socket, which must not change the socket that the client recovers.
    if caller == "own disconnect" and effect not in ("emit", "ask"):
        return "drop"
    # With placement, another worker may have the socket's key, so this worker's memory may be stale. A removal is safe.
    if target == "key moved" and effect not in ("leave", "disconnect"):
        return "drop"
    # Shutdown code disconnects the sockets that it remembers, which must not undo their handover.
    if target in ("released", "overdue") and effect == "disconnect":
        return "drop"
    # The timers of a stopped worker would duplicate the emits of the next worker.
    if target == "overdue" and effect == "emit":
        return "drop"
    # The timers of a standby would duplicate the calls of the active worker.
    if role is Role.STANDBY:
        return "drop"
    return "send" if role is Role.ACTIVE and is_linked else "hold"
