"""Decides what follows if a server's options differ from the nodes' settings: an exit, a warning, or new settings."""

from typing import Any

from flotilla_worker import ConfigurationError

from .options import DEFAULT_PATH, DEFAULTS, Difference, Options, block_of, differences, worker_timeout
from .settings import log

# Without these settings, clients cannot connect or lose packets, or they can do what the application forbids.
ESSENTIAL = (
    "engine.allow_upgrades",
    "engine.cors",
    "engine.max_payload_bytes",
    "engine.path",
    "engine.transports",
    "socketio.parser",
)
REFUSAL = (
    "The options or the path of this Socket.IO server need other settings on the nodes. Put this into the settings of "
    "all nodes, and restart them:\n\n%s\n"
)


class SettingsCheck:
    # The settings that the user has chosen. A node names them only before the first welcome of a process.
    written = frozenset[str]()

    def __init__(self, options: Options) -> None:
        self._options = options
        # The paths at which the application serves this server. Empty if they are unknown.
        self.paths: list[str] = []
        self._reported_block = ""

    def answer(self, offer: dict[str, Any]) -> str:
        """Takes the frame `settings`. Returns the block for `flotilla try`, or raises `ConfigurationError`."""
        SettingsCheck.written = frozenset(offer["written"])
        if offer["trial"]:
            # The block must stay the same when the nodes run with it.
            found = differences(self._options, DEFAULTS, self.paths, DEFAULT_PATH)
            return block_of(it for it in self._unwritten(found) if it.has_value)
        found = self._differences(offer)
        if any(it.has_value and it.key in ESSENTIAL for it in self._unwritten(found)):
            raise ConfigurationError(REFUSAL % block_of(self._unwritten(found)))
        if keys := {it.key for it in found} & self.written:
            log.info("these settings of the nodes replace options of this server: %s", ", ".join(sorted(keys)))
        return ""

    def report(self, welcome: dict[str, Any]) -> None:
        """Warns of the differences that remain."""
        block = block_of(self._unwritten(self._differences(welcome)))
        if not block or block == self._reported_block:
            return
        self._reported_block = block
        log.warning("options of this server need these settings on the nodes:\n%s", block)

    def _differences(self, node: dict[str, Any]) -> list[Difference]:
        found = differences(self._options, DEFAULTS | node["settings"], self.paths, node["path"])
        return found + worker_timeout(self._options, node)

    def _unwritten(self, found: list[Difference]) -> list[Difference]:
        return [it for it in found if it.key not in self.written]
