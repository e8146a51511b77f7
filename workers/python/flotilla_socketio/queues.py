"""Stands in for the message queues of python-socketio, which the cluster replaces."""

import functools
import os
from collections.abc import Callable
from typing import Any

import socketio  # type: ignore[import-untyped]
from socketio.async_pubsub_manager import AsyncPubSubManager  # type: ignore[import-untyped]

from flotilla_worker import AsyncEmitter, Emitter

from .settings import has_cluster, keeps_adapter, log

NAMES = ("RedisManager", "KombuManager", "KafkaManager", "ZmqManager", "AsyncRedisManager", "AsyncAioPikaManager")
# The methods of a manager that publish, and those of an emitter that replace them.
CALLS = {name: name for name in ("emit", "enter_room", "leave_room", "close_room", "disconnect")}
CALLS["can_disconnect"] = "disconnect"


class UnusedQueue:
    """For a server on the cluster. It needs neither the queue nor its package."""

    def __init__(self, emitter: Emitter | AsyncEmitter) -> None:
        # A job may have left out `write_only`.
        vars(self).update({name: getattr(emitter, call) for name, call in CALLS.items()})


def has_push() -> bool:
    return bool(os.environ.get("FLOTILLA_PUSH_URL"))


def replaces_queues() -> bool:
    return (has_cluster() or has_push()) and not keeps_adapter()


def has_no_readers(manager: Any) -> bool:
    """Whether the manager only publishes, to servers that have moved to the cluster."""
    only_publishes = getattr(manager, "write_only", False) or getattr(manager, "server", None) is None
    return only_publishes and replaces_queues()


def stand_in(original: type) -> type:
    def new_emitter(json: object) -> Emitter | AsyncEmitter:
        return (AsyncEmitter if original.__name__.startswith("Async") else Emitter)("redis://", json=json)

    def create(cls: type, *args: Any, **options: Any) -> object:
        is_write_only = options.get("write_only", args[2] if len(args) > 2 else False)
        if cls.__bases__ != (original,) or not replaces_queues():
            return object.__new__(cls)
        if is_write_only:
            return new_emitter(options.get("json"))
        return UnusedQueue(new_emitter(options.get("json"))) if has_cluster() else object.__new__(cls)

    def redirected(name: str) -> Callable[..., object]:
        """A subclass keeps its own methods, and reaches the emitter through the inherited ones."""

        @functools.wraps(getattr(original, name))
        def call(manager: Any, *args: Any, **options: Any) -> object:
            if not has_no_readers(manager):
                return getattr(super(replacement, manager), name)(*args, **options)
            if "_flotilla_emitter" not in vars(manager):
                manager._flotilla_emitter = new_emitter(getattr(manager, "json", None))
            return getattr(manager._flotilla_emitter, CALLS[name])(*args, **options)

        return call

    methods = {name: redirected(name) for name in CALLS}
    replacement: Any = type(original.__name__, (original,), {"__new__": create, **methods})
    return replacement  # type: ignore[no-any-return]


def warn_at_publish(base: Any) -> None:
    """For a manager that is built on a class of python-socketio itself, or that calls `_publish` by itself."""
    initialize = base.__init__

    @functools.wraps(initialize)
    def watch(manager: Any, *args: Any, **options: Any) -> None:
        initialize(manager, *args, **options)

        def first_publish(*message: Any, **details: Any) -> object:
            vars(manager).pop("_publish", None)
            if has_no_readers(manager):
                log.warning(
                    "%s publishes to a queue that Flotilla does not read, so no client of the cluster gets this. "
                    "Use flotilla_socketio.Emitter in its place",
                    type(manager).__name__,
                )
            return manager._publish(*message, **details)

        manager._publish = first_publish

    base.__init__ = watch


warn_at_publish(socketio.PubSubManager)
warn_at_publish(AsyncPubSubManager)
MANAGERS = {name: stand_in(getattr(socketio, name)) for name in NAMES}
