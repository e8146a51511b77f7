"""Connects the application's manager to a server on the cluster, which keeps a manager of its own."""

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any

from flotilla_worker import ConfigurationError

from ..settings import has_push

CALLS = ("emit", "enter_room", "leave_room", "close_room", "disconnect")
# Not `_handle_emit`: applications override it to skip the messages for rooms without members in their process.
CHOOSING_METHODS = (
    *CALLS,
    "basic_enter_room",
    "basic_leave_room",
    "basic_close_room",
    "basic_disconnect",
    "can_disconnect",
    "connect",
    "pre_connect",
    "get_participants",
)
OWN_MANAGER = (
    "The manager %s has its own %s, which cannot run, because the nodes choose the recipients and never call it. "
    "Remove the method, and move that code into your handlers"
)


class ServerCalls:
    """Carries out the calls of a manager with its server, whose methods have another order of arguments."""

    def __init__(self, server: Any) -> None:
        self._server = server

    def emit(
        self,
        event: str,
        data: object = None,
        namespace: str | None = None,
        room: object = None,
        skip_sid: object = None,
        callback: object = None,
        to: object = None,
        **options: object,
    ) -> Any:
        options.update(to=to, room=room, skip_sid=skip_sid, namespace=namespace, callback=callback)
        return self._server.emit(event, data, **options)

    def enter_room(self, sid: str, namespace: str, room: object, eio_sid: object = None, **options: object) -> Any:
        return self._server.enter_room(sid, room, namespace, **options)

    def leave_room(self, sid: str, namespace: str, room: object, **options: object) -> Any:
        return self._server.leave_room(sid, room, namespace, **options)

    def close_room(self, room: object, namespace: str | None = None) -> Any:
        return self._server.close_room(room, namespace)

    def disconnect(self, sid: str | None = None, namespace: str | None = None, **options: object) -> Any:
        return self._server.disconnect(sid, namespace, **options)


def check_manager(manager: object) -> None:
    """Raises `ConfigurationError` if a class of the application can choose recipients."""
    for kind in type(manager).__mro__:
        if kind.__module__.partition(".")[0] in ("socketio", "flotilla_socketio", "flotilla_worker"):
            return
        if name := next((name for name in CHOOSING_METHODS if name in vars(kind)), None):
            raise ConfigurationError(OWN_MANAGER % (kind.__name__, name))


def choose_route(manager: Any, emitter: object, options: dict[str, Any]) -> object:
    """The emitter also works in other threads and event loops. So the server takes only the calls that need it."""
    server = vars(manager).get("_flotilla_server")
    needs_server = not has_push() or options.get("callback") or options.get("ignore_queue")
    return ServerCalls(server) if server and server.bridge and server.bridge.is_started and needs_server else emitter


def create_redis_client(manager: Any) -> None:
    """A subclass may store its own data with `self.redis`, which only the listener would set."""
    if vars(manager).get("redis", False) is None and hasattr(manager, "_redis_connect"):
        # The package for Redis may be gone.
        with contextlib.suppress(RuntimeError):
            manager._redis_connect()


def route_calls(server: Any) -> None:
    """Lets the calls of `server.manager` reach the cluster."""
    own = server.manager
    plain = type(own)

    def call(name: str, /, *args: object, **options: object) -> object:
        # With a test client, python-socketio serves the clients itself, and calls these methods.
        method: Callable[..., object] = (
            getattr(ServerCalls(server), name) if server.bridge else partial(getattr(plain, name), own)
        )
        return method(*args, **options)

    vars(own).update({name: partial(call, name) for name in CALLS})


def show_through(server: Any, given: object) -> None:
    """Gives `server.manager` the members of the queue `given`."""
    own = server.manager
    plain = getattr(type(own), "_flotilla_class", type(own))

    def find(_own: object, name: str) -> object:
        if not name.startswith("_") and hasattr(given, name):
            create_redis_client(given)
        return getattr(given, name)

    own.__class__ = type(plain.__name__, (plain,), {"__getattr__": find, "_flotilla_class": plain})
