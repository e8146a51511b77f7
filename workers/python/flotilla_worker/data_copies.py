"""Knows whether the nodes replicate `socket.data`, so that it survives the crash of a client's node."""

import logging
from collections.abc import Mapping
from functools import cache
from typing import Any

from .compatibility import node_has


class DataCopies:
    def __init__(self, welcome: Mapping[str, Any]) -> None:
        self.is_enabled = "data_copies" in welcome.get("features", ())
        # Such a node ends a socket with outdated data at each reconnect, and not only at a crash.
        self.is_outdated_data_fatal = node_has(welcome, "unsaved_data_ends_socket")
        settings = welcome.get("settings") or {}
        has_recovery = any(value for key, value in settings.items() if key.split(".")[-1] == "recovery")
        self.needs_advice = has_recovery and not self.is_enabled


@cache
def advise_once(log: logging.Logger, subject: str) -> None:
    fix = 'To keep it, set compatibility = "0.1.8" on the nodes'
    log.warning("if a node crashes, its clients recover without %s. %s", subject, fix)
