"""The behaviours that the setting `compatibility` selects. docs/compatibility.md describes each."""

import os
import re
from collections.abc import Mapping
from typing import Any

from .settings import ConfigurationError

# The version that has introduced each behaviour.
BEHAVIOURS = {
    "retry_after_connect_error": "0.1.3",
    "retry_after_middleware_failure": "0.1.3",
    "disconnect_at_handover": "0.1.3",
    "worker_lease": "0.1.3",
    "json_module_decodes": "0.1.3",
    "job_unless_served": "0.1.3",
    "standby_forwards": "0.1.3",
    "login_errors_refuse": "0.1.4",
    "job_without_path": "0.1.4",
    "standby_serves_when_alone": "0.1.4",
    "awaited_rooms": "0.1.5",
    "sid_is_a_room": "0.1.5",
    "removal_spares_guests": "0.1.5",
    "connect_keeps_order": "0.1.5",
    "cut_handler_closes": "0.1.5",
    "disconnect_in_surviving_worker": "0.1.5",
    "emit_suspends": "0.1.5",
    "backlog_ends_with_link": "0.1.6",
    "check_sees_recovered": "0.1.6",
    "local_disconnect": "0.1.6",
    "heard_until_exit": "0.1.6",
    "hidden_auth_keys": "0.1.6",
    "immediate_rooms": "0.1.6",
    "separate_sessions": "0.1.6",
    "underscore_headers": "0.1.6",
    # If the path of the `ASGIApp` is unknown, handshakes pass the HTTP middleware at the nodes' `engine.path`.
    "middleware_at_engine_path": "0.1.6",
    "drain_ends_socket_emits": "0.1.7",
    "emits_keep_order": "0.1.7",
    "ends_come_first": "0.1.7",
    "first_link_printed": "0.1.7",
    "original_forwarding_headers": "0.1.7",
    "thread_for_each_event": "0.1.7",
    "unsavable_keys_are_missing": "0.1.9",
    "unsaved_data_ends_socket": "0.1.9",
    "checks_are_not_logged": "0.1.9",
}
# Programs without the setting rely on this version, so it never changes.
DEFAULT_VERSION = "0.1.4"


class Compatibility:
    """The worker's own variable outranks the `welcome` of its node. Without `welcome`, only the variable counts."""

    def __init__(self, welcome: Mapping[str, Any] | None = None) -> None:
        version = os.environ.get("FLOTILLA_COMPATIBILITY", "").strip() or (welcome or {}).get("compatibility")
        self.version: str = version or DEFAULT_VERSION
        selected = numbers(self.version)
        self._applies = {name: numbers(since) <= selected for name, since in BEHAVIOURS.items()}

    def has(self, behaviour: str) -> bool:
        """Raises `KeyError` for a name that is not in `BEHAVIOURS`."""
        return self._applies[behaviour]


def node_has(welcome: Mapping[str, Any], behaviour: str) -> bool:
    """Whether the node has a behaviour, whatever the worker's own variable says."""
    return numbers(BEHAVIOURS[behaviour]) <= numbers(welcome.get("compatibility") or DEFAULT_VERSION)


def numbers(version: str) -> list[int]:
    if not re.fullmatch(r"[0-9]+\.[0-9]+\.[0-9]+", version):
        raise ConfigurationError(f"FLOTILLA_COMPATIBILITY is {version!r}. Set it to a version such as 0.1.2")
    return [int(number) for number in version.split(".")]
