"""Saves the other keys of `socket.data` if one of its values is not JSON."""

import json
from typing import Any

from .payload import JSON_ERRORS, to_json
from .settings import log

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


def savable_text(data: dict[Any, Any], saved: str, leaves_keys_out: bool) -> tuple[str, bool]:
    """Unless `leaves_keys_out`, an unsavable key keeps its value from the text `saved`.

    Also returns whether such a value is a dictionary or a list. Its items, such as a role, may have changed since.
    """
    unsavable = unsavable_keys(data)
    last = {} if leaves_keys_out else json.loads(saved or "{}")
    for name in (repr(key)[:100] for key in unsavable):
        if name not in _named_keys and len(_named_keys) < MAX_NAMED_KEYS:
            _named_keys.add(name)
            result = "is missing" if leaves_keys_out else "has its last saved value"
            log.error("socket.data[%s] is not saved, so it %s at the next worker. Keep only JSON in it", name, result)
    kept = [key for key in data if key not in unsavable or key in last]
    is_outdated = any(isinstance(last.get(key), dict | list) for key in unsavable)
    return to_json({key: last[key] if key in unsavable else data[key] for key in kept}), is_outdated
