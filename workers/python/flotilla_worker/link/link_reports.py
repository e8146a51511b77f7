"""Tells the user that the worker has reached a node."""

import contextlib
import logging
import sys
from urllib.parse import urlsplit

from ..settings import Nodes
from .link_core import Node


class LinkReports:
    def __init__(self, log: logging.Logger) -> None:
        self._log = log
        self._was_linked = False

    def note_link(self, node: Node, nodes: Nodes) -> None:
        name = node.welcome.get("node")
        address = urlsplit(node.url).netloc.rpartition("@")[2]
        line = f"linked to the node {name} at {address}"
        if self._was_linked or self._log.hasHandlers():
            # A log that shows the warning of a lost link must also show its end.
            shows_info = self._log.hasHandlers() and self._log.isEnabledFor(logging.INFO)
            self._log.log(logging.WARNING if nodes.has_warned and not shows_info else logging.INFO, "%s", line)
        elif sys.stderr:
            # Without a handler, logging shows only warnings.
            with contextlib.suppress(OSError, ValueError):
                sys.stderr.write(f"Flotilla: {line}\n")
        self._was_linked = True
        nodes.has_warned = False
