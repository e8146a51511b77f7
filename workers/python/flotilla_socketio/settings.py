"""The settings of a server, and the options of python-socketio that only the nodes can carry out."""

import json
import logging
import os
from typing import Any

from flotilla_worker import ConfigurationError

log = logging.getLogger("flotilla_socketio")

# Options of python-socketio, and the settings of the nodes that replace them.
NODE_SETTINGS = {
    "allow_upgrades": "engine.allow_upgrades",
    "cookie": "engine.cookie",
    "cors_allowed_origins": "engine.cors_origins",
    "http_compression": "engine.http_compression",
    "max_http_buffer_size": "engine.max_payload_bytes",
    "ping_interval": "engine.ping_interval",
    "ping_timeout": "engine.ping_timeout",
    "serializer": "socketio.parser",
    "transports": "engine.transports",
}

# `install` changes it.
default_handover = "seamless"


def has_cluster() -> bool:
    return bool(os.environ.get("FLOTILLA_URL"))


def session_keys() -> frozenset[str]:
    """The keys of the application's sessions that the cluster gets, so that filters can select by them."""
    return frozenset(key.strip() for key in os.environ.get("FLOTILLA_SESSION_KEYS", "").split(",")) - {""}


def reconnects_at_handover() -> bool:
    handover = os.environ.get("FLOTILLA_HANDOVER") or default_handover
    if handover not in ("seamless", "reconnect"):
        raise ConfigurationError(f"FLOTILLA_HANDOVER is {handover!r}. Set it to seamless or reconnect")
    return handover == "reconnect"


def node_settings(options: dict[str, Any], actual: dict[str, Any]) -> list[str]:
    """Returns a line of TOML for each option that differs from the `actual` settings of a node."""
    lines = []
    for option, setting in NODE_SETTINGS.items():
        value = options.get(option)
        # A class as the serializer mostly changes only the JSON module, which the worker uses.
        if value is None or (option == "serializer" and not isinstance(value, str)):
            continue
        has = actual.get(setting)
        if option in ("ping_interval", "ping_timeout"):
            value, has = f"{round(1000 * (value[0] if isinstance(value, tuple) else value))}ms", f"{has}ms"
        elif option == "max_http_buffer_size":
            value = int(value)
        elif option in ("cookie", "http_compression") and (has or isinstance(value, bool)):
            value, has = bool(value), bool(has)
        elif option == "transports":
            value, has = as_list(value), as_list(has or [])
        elif option == "cors_allowed_origins" and not callable(value):
            origin = (actual.get("engine.cors") or {}).get("origin", [])
            value, has = as_list(value), as_list("*" if origin is True else origin)
        if value != has:
            is_plain = isinstance(value, bool if option == "cookie" else str | int | list)
            lines.append(f"{setting} = {json.dumps(value)}" if is_plain else f"# {setting}: like the option {option}")
    return lines


def as_list(value: Any) -> list[str]:
    return [value] if isinstance(value, str) else sorted(map(str, value))
