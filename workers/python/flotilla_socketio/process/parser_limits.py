"""Reads the limits that the application has raised in python-socketio's packet class."""

from typing import Any

from flotilla_worker.calls.packet_limits import DEFAULTS

# The nodes read a limit as a 32-bit integer, and apply their own upper bound to it.
NO_LIMIT = 2**31 - 1


def parser_limits(packet_class: Any) -> dict[str, int]:
    """The limits for the nodes, by the names `max_attachments`, `max_elements` and `max_depth`.

    python-socketio limits only attachments. A lowered limit is left out: python-socketio drops such a packet and keeps
    the connection, and so does the worker, whereas a node would disconnect the client.
    """
    count = getattr(packet_class, "max_binary_attachment_count", 0)
    if packet_class.uses_binary_events and count > DEFAULTS["max_attachments"]:
        return {"max_attachments": int(min(count, NO_LIMIT))}
    return {}
