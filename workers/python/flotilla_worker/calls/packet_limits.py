"""Raises an error for an emit or ack that exceeds the limits of a packet. The node would drop it with a warning."""

import json
from collections.abc import Mapping
from typing import Any

from ..link.payload import Payload

# A node of 0.2.0 does not list its limits.
DEFAULTS = {"max_attachments": 10, "max_elements": 100, "max_depth": 100}


class PacketLimits:
    """Checks nothing until a node has sent its settings."""

    def __init__(self) -> None:
        # The limits of the application's own parser. They apply where they exceed the node's settings.
        self.of_parser: Mapping[str, int] = {}
        self._settings: Mapping[str, Any] | None = None
        self._limits = DEFAULTS

    def note_welcome(self, welcome: Mapping[str, Any]) -> None:
        settings = welcome.get("settings", {})
        self._limits = {
            name: max(settings.get(f"socketio.{name}", default), self.of_parser.get(name, 0))
            for name, default in DEFAULTS.items()
        }
        self._settings = settings

    def check(self, args: Payload, elements: int, offset_namespace: str | None = None) -> Payload:
        """Returns `args`, or raises `ValueError`.

        `offset_namespace` is the namespace of an event without an ack, to which recovery may append its offset.
        """
        limits, settings = self._limits, self._settings
        if settings is None or (elements < limits["max_elements"] and not args.attachments):
            return args
        elements += offset_namespace is not None and has_recovery(settings, offset_namespace)
        if elements > limits["max_elements"]:
            problem = f"has {elements} elements (its arguments, the event's name and the offset of recovery)"
            raise self._error("max_elements", problem, "Pass a long list as one argument")
        attachments = len(args.attachments)
        if attachments > limits["max_attachments"] and settings.get("socketio.parser", "default") == "default":
            raise self._error("max_attachments", f"has {attachments} binary values", "Send it in parts")
        if attachments and is_deeper(args.text, limits["max_depth"]):
            raise self._error("max_depth", "has binary values and is nested too deeply", "Flatten it")
        return args

    def _error(self, name: str, problem: str, fix: str) -> ValueError:
        return ValueError(
            f"The packet {problem}, but socketio.{name} is {self._limits[name]}. "
            f"{fix}, or raise the limit on the nodes and in the clients"
        )


def has_recovery(settings: Mapping[str, Any], namespace: str) -> bool:
    if f"namespaces.{json.dumps(namespace, ensure_ascii=False)}.recovery" in settings:
        return True
    return bool(settings.get("recovery")) and namespace not in settings.get("recovery_exceptions", ())


def is_deeper(text: str, max_depth: int) -> bool:
    """Counts like the official JavaScript parser, which skips falsy values and the content of placeholders."""
    if text.count("[") + text.count("{") <= max_depth:
        return False
    level = [json.loads(text)]
    for _ in range(max_depth + 1):
        level = [child for value in level for child in children(value)]
    return any(value or isinstance(value, list | dict) for value in level)


def children(value: object) -> list[Any]:
    if isinstance(value, dict):
        return [] if value.get("_placeholder") is True else [*value.values()]
    return value if isinstance(value, list) else []
