"""Saves the other keys of `socket.data` if one of its values is not JSON."""

from typing import Any

from ..link.payload import JSON_ERRORS, to_json
from ..settings import log

# Clients can choose keys, so the log names only this many.
MAX_NAMED_KEYS = 10
_named_keys: set[str] = set()


def unsavable_keys(data: dict[Any, Any]) -> list[Any]:
    keys = []
    for key, value in data.items():
        try:
            to_json({key: value})
        except JSON_ERRORS:
            keys.append(key)
    return keys


def savable_text(data: dict[Any, Any]) -> str:
    unsavable = unsavable_keys(data)
    for name in (repr(key)[:100] for key in unsavable):
        if name not in _named_keys and len(_named_keys) < MAX_NAMED_KEYS:
            _named_keys.add(name)
            log.error("socket.data[%s] is not saved, so it is missing at the next worker. Keep only JSON in it", name)
    return to_json({key: value for key, value in data.items() if key not in unsavable})
