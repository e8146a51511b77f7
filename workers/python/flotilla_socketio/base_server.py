"""What the servers for asyncio and for threads share."""

from typing import Any

from . import process
from .bridge import Bridge, Runner
from .proxy import client_url
from .settings import has_cluster, log


def prepare(options: dict[str, Any]) -> dict[str, Any]:
    """Returns the options for the class of python-socketio."""
    if not has_cluster():
        log.warning("FLOTILLA_URL is not set, so python-socketio serves the clients itself")
        return options
    if options.get("client_manager") is not None:
        log.warning("the message queue of client_manager is not used: the cluster replaces it")
    return {**options, "client_manager": None}


class BaseServer:
    """Without a cluster, `bridge` is `None` and each call goes to python-socketio."""

    bridge: Bridge | None = None

    def _join_cluster(self, runner: Runner, options: dict[str, Any]) -> Bridge:
        client_url()
        self.bridge = Bridge(self, runner, options)
        process.register(self)
        return self.bridge

    def transport(self, sid: str, namespace: str | None = None) -> str:
        if self.bridge:
            return self.bridge.transport(sid, namespace)
        return super().transport(sid, namespace)  # type: ignore[misc, no-any-return]

    def instrument(self, *args: Any, **options: Any) -> Any:
        if self.bridge:
            return log.warning("instrument() has no effect. Add admin to the apps of the nodes")
        return super().instrument(*args, **options)  # type: ignore[misc]


def target(to: object, room: object) -> object:
    """As in python-socketio, but an empty list of rooms stays empty, and reaches nobody."""
    return to or room or next((rooms for rooms in (to, room) if isinstance(rooms, list | tuple | set)), None)
