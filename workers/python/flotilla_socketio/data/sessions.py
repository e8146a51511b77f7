"""Carries the sessions of python-socketio and Flask from one worker to the next, in `socket.data`."""

import hashlib
import json
from collections.abc import Container
from typing import Any

from flotilla_worker.link.payload import JSON_ERRORS, to_json

Session = dict[str, Any]
# A digest of the value for each key that the `connect` handler has written.
Digests = dict[str, str]
# Has the keys that `connect` has set and a later handler has removed, and the `Digests` under `WRITTEN`.
HISTORY, WRITTEN = "flotilla:removed", "flotilla:connect"


def json_of(value: object) -> str | None:
    try:
        return to_json(value)
    except JSON_ERRORS:
        return None


def portable(session: Session) -> Session:
    """The keys that JSON can carry. The `connect` handler of the next worker has to build the others."""
    items = list(session.items())
    return {key: value for key, value in items if isinstance(key, str) and json_of(value) is not None}


def digest_of(value: object) -> str:
    """Nothing can compare the values that are no JSON, so they share one digest."""
    text = json_of(value)
    if text is None:
        return ""
    canonical = json.dumps(json.loads(text), sort_keys=True)
    return hashlib.blake2b(canonical.encode(), digest_size=8).hexdigest()


def digests_of(session: Session) -> Digests:
    return {key: digest_of(value) for key, value in list(session.items()) if isinstance(key, str)}


def add_history(packed: Session, session: Session, written: Digests) -> None:
    """Adds what the next worker must know of the values that `connect` has `written`."""
    written = dict(written)
    history: Session = {key: None for key in sorted(written) if key not in session}
    if digests := {key: digest for key, digest in written.items() if key in packed or key in history}:
        packed[HISTORY] = history | {WRITTEN: digests}


def written_before(packed: Session) -> Digests:
    """A stored session can also have a list of the removed keys, without digests."""
    history = packed.get(HISTORY)
    return history.get(WRITTEN, {}) if isinstance(history, dict) else {}


def renewed_keys(before: Digests, now: Digests, is_handover: bool) -> set[str]:
    """The keys for which the result of this `connect` replaces the saved value."""
    # Without digests, nothing tells a changed login from a counter that `connect` has set to 0 again.
    if is_handover and not before:
        return set()
    changed = {key for key, digest in now.items() if before.get(key) != digest}
    # At a seamless handover, `connect` may skip its work.
    return changed if is_handover else changed | (before.keys() - now.keys())


def unpack(packed: Session, session: Session, kept_keys: Container[str]) -> None:
    """Lays what the last worker has saved over what the `connect` handler has just built, except for `kept_keys`."""
    for key in packed.get(HISTORY, ()):
        if key not in kept_keys:
            session.pop(key, None)
    for key, value in packed.items():
        # An equal value stays, because JSON has no tuples and no numbers as keys.
        if key != HISTORY and key not in kept_keys and (key not in session or json_of(session[key]) != to_json(value)):
            session[key] = value
