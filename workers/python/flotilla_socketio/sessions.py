"""Carries the sessions of python-socketio and Flask from one worker to the next, in `socket.data`."""

from typing import Any

from flotilla_worker.payload import JSON_ERRORS, to_json

Session = dict[str, Any]
# Lists the keys that the `connect` handler has set and a later handler has removed.
REMOVED = "flotilla:removed"


def json_of(value: object) -> str | None:
    try:
        return to_json(value)
    except JSON_ERRORS:
        return None


def portable(session: Session) -> Session:
    """The keys that JSON can carry. The `connect` handler of the next worker has to build the others."""
    items = list(session.items())
    return {key: value for key, value in items if isinstance(key, str) and json_of(value) is not None}


def pack(session: Session, keys_at_connect: frozenset[str]) -> Session:
    packed = portable(session)
    if removed := [key for key in keys_at_connect if key not in session]:
        packed[REMOVED] = sorted(removed)
    return packed


def unpack(packed: Session, session: Session) -> None:
    """Lays what the last worker has saved over what the `connect` handler has just built."""
    for key in packed.get(REMOVED, ()):
        session.pop(key, None)
    for key, value in packed.items():
        # An equal value stays, because JSON has no tuples and no numbers as keys.
        if key != REMOVED and (key not in session or json_of(session[key]) != to_json(value)):
            session[key] = value


def keys_of(session: Session) -> frozenset[str]:
    return frozenset(key for key in session if isinstance(key, str))
