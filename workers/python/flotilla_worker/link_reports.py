"""Tells the user that the worker has reached a node, and which `compatibility` applies."""

import contextlib
import logging
import sys
from urllib.parse import urlsplit

from .compatibility import DEFAULT_VERSION, numbers
from .link_core import Node
from .settings import Nodes


class LinkReports:
    def __init__(self, log: logging.Logger) -> None:
        self._log = log
        self._was_linked = False
        self._has_warned = False

    def note_link(self, node: Node, nodes: Nodes) -> None:
        compatibility = node.compatibility
        name, own = node.welcome.get("node"), compatibility.version
        address = urlsplit(node.url).netloc.rpartition("@")[2]
        line = f"linked to the node {name} at {address}, with compatibility {own}"
        if self._was_linked or self._log.hasHandlers() or not compatibility.has("first_link_printed"):
            # A log that shows the warning of a lost link must also show its end.
            shows_info = self._log.hasHandlers() and self._log.isEnabledFor(logging.INFO)
            self._log.log(logging.WARNING if nodes.has_warned and not shows_info else logging.INFO, "%s", line)
        elif sys.stderr:
            # Without a handler, logging shows only warnings.
            with contextlib.suppress(OSError, ValueError):
                sys.stderr.write(f"Flotilla: {line}\n")
        self._was_linked = True
        nodes.has_warned = False
        of_node = node.welcome.get("compatibility") or DEFAULT_VERSION
        if numbers(own) > numbers(of_node) and not self._has_warned:
            self._has_warned = True
            self._log.warning(
                'FLOTILLA_COMPATIBILITY is %s, but the node %s behaves like %s. Set compatibility = "%s" on all nodes',
                own,
                name,
                of_node,
                own,
            )
