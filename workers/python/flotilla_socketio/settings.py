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


def node_settings(options: dict[str, Any]) -> list[str]:
    """Returns a line of TOML for each option that the nodes need."""
    lines = []
    for option, setting in NODE_SETTINGS.items():
        value = options.get(option)
        if value is None or value == "default":
            continue
        if option in ("ping_interval", "ping_timeout"):
            value = f"{round(1000 * (value[0] if isinstance(value, tuple) else value))}ms"
        elif option in ("cors_allowed_origins", "transports") and not callable(value):
            value = [value] if isinstance(value, str) else list(value)
        elif option == "max_http_buffer_size":
            value = int(value)
        is_plain = isinstance(value, str | int | list) and (option != "cookie" or isinstance(value, bool))
        lines.append(f"{setting} = {json.dumps(value)}" if is_plain else f"# {setting}: like the option {option}")
    return lines
