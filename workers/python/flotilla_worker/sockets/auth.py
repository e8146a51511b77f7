"""Tells the application's keys in a client's `auth` from those that recovery and the package for pages add."""

import re
from typing import Any

# An application can have keys of the same names. Its `pid` may be a hash, so hexadecimal digits alone do not count.
PID = re.compile(r"(?![0-9a-fA-F]+$)[\w-]{40}")
OFFSET = re.compile(r"[0-9a-f]{5,16}(-[0-9a-f]+){2,3}")


def added_keys(auth: Any) -> set[str]:
    if not isinstance(auth, dict):
        return set()
    keys = {"flotilla"} if repr(auth.get("flotilla")) == "1" else set()
    if PID.fullmatch(str(auth.get("pid"))):
        keys |= {"pid", "offset"} if OFFSET.fullmatch(str(auth.get("offset"))) else {"pid"}
    return keys


def visible_auth(auth: Any) -> Any:
    hidden = added_keys(auth)
    return {key: value for key, value in auth.items() if key not in hidden} if hidden else auth


def is_for_application(auth: Any) -> bool:
    """Whether a `connect` handler needs a parameter for this value. The token of the package is for the node."""
    if not isinstance(auth, dict):
        return bool(auth)
    return bool(auth.keys() - {"pid", "offset"} - ({"flotilla", "token"} if "flotilla" in auth else set()))
