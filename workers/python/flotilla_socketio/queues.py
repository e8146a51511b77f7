"""Stands in for the message queues of python-socketio, which the cluster replaces."""

import os
from typing import Any

import socketio  # type: ignore[import-untyped]

from flotilla_worker import AsyncEmitter, Emitter

from .settings import has_cluster

NAMES = ("RedisManager", "KombuManager", "KafkaManager", "ZmqManager", "AsyncRedisManager", "AsyncAioPikaManager")


class UnusedQueue:
    """For a server on the cluster. It needs neither the queue nor its package."""


def has_push() -> bool:
    return bool(os.environ.get("FLOTILLA_PUSH_URL"))


def stand_in(original: type) -> type:
    emitter = AsyncEmitter if original.__name__.startswith("Async") else Emitter

    def create(cls: type, *args: Any, **options: Any) -> object:
        is_write_only = options.get("write_only", args[2] if len(args) > 2 else False)
        if cls.__bases__ != (original,) or not (has_cluster() or has_push()):
            return object.__new__(cls)
        if is_write_only:
            return emitter("redis://", json=options.get("json"))
        return UnusedQueue() if has_cluster() else object.__new__(cls)

    return type(original.__name__, (original,), {"__new__": create})


MANAGERS = {name: stand_in(getattr(socketio, name)) for name in NAMES}
