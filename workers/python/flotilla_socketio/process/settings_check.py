"""Compares a server's path and parser with the nodes' settings. A verdict cannot carry these for one connection."""

import json
from collections.abc import Iterable
from typing import Any, NamedTuple
from urllib.parse import quote

from flotilla_worker import ConfigurationError

from ..options import ENGINE_DEFAULTS, Options
from ..settings import log
from .serializers import msgpack_base

PATH, PARSER = "engine.path", "socketio.parser"
DEFAULT_PATH = "/socket.io"
DEFAULT_PARSER = "default"
# The longest timeout that a node grants.
MAX_SECONDS = 24 * 60 * 60
REFUSAL = (
    "The path or the serializer of this Socket.IO server needs other settings on the nodes. Add this to the settings "
    "of all nodes, and restart them:\n\n%s\n"
)


class Setting(NamedTuple):
    """A value that the server needs."""

    key: str
    value: str


def block_of(settings: Iterable[Setting]) -> str:
    return "\n".join(f"{key} = {json.dumps(value)}" for key, value in settings)


def in_url(path: str) -> str:
    return quote(f"{path.rstrip('/')}/", "/:@!$&'()*+,;=")


def path_setting(paths: list[str], node_path: str) -> list[Setting]:
    """python-engineio serves each path that begins with its own."""
    if not paths or f"{node_path.rstrip('/')}/".startswith(tuple(map(in_url, paths))):
        return []
    return [Setting(PATH, in_url(paths[0]).rstrip("/"))]


def wanted_timeout_ms(eio: Any) -> int:
    """How long the server's clients wait for a ping, or 0 unless the application has raised `ping_timeout`.

    Applications raise it for handlers that block, and for breakpoints.
    """
    is_raised = eio.ping_timeout > ENGINE_DEFAULTS["ping_timeout"]
    return round(1000 * min(eio.ping_timeout + eio.ping_interval, MAX_SECONDS)) if is_raised else 0


class SettingsCheck:
    # The settings that the user has chosen. A node names them only before the first welcome of a process.
    written = frozenset[str]()

    def __init__(self, server: Any, options: Options) -> None:
        self._server = server
        self._has_serializer = options.get("serializer") is not None
        # The paths at which the application serves this server. Empty if they are unknown.
        self.paths: list[str] = []
        self._reported_block = ""

    def answer(self, offer: dict[str, Any]) -> str:
        """Takes the frame `settings`. Returns the block for `flotilla try`, or raises `ConfigurationError`."""
        SettingsCheck.written = frozenset(offer["written"])
        missing = self._missing(offer)
        # A trial can change only the settings that the user has not chosen.
        if any(not offer["trial"] or setting.key in self.written for setting in missing):
            raise ConfigurationError(REFUSAL % block_of(missing))
        if PATH in self.written and path_setting(self.paths, offer["path"]):
            log.info("the nodes' setting engine.path replaces the path of this server")
        if not offer["trial"]:
            return ""
        # The block must stay the same when the nodes run with it.
        needed = self._missing({"path": DEFAULT_PATH, "settings": {}})
        return block_of(setting for setting in needed if setting.key not in self.written)

    def report(self, welcome: dict[str, Any]) -> None:
        """Warns of the differences that remain."""
        block = block_of(self._missing(welcome))
        if not block or block == self._reported_block:
            return
        self._reported_block = block
        log.warning("options of this server need these settings on the nodes:\n%s", block)

    def _missing(self, node: dict[str, Any]) -> list[Setting]:
        """A written path wins, because a balancer may rewrite the path. No client could read another parser."""
        path = [] if PATH in self.written else path_setting(self.paths, node["path"])
        parser = "msgpack" if msgpack_base(self._server.packet_class) else DEFAULT_PARSER
        has_parser = self._has_serializer or parser != DEFAULT_PARSER
        if has_parser and parser != node["settings"].get(PARSER, DEFAULT_PARSER):
            return [Setting(PARSER, parser), *path]
        return path
