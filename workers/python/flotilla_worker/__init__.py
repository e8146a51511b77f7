"""Handles the Socket.IO events of a Flotilla cluster with asyncio."""

from .dispatcher import RefusedError
from .emitter import AsyncEmitter, Emitter
from .members import RoomMember
from .presence import PresenceEvent
from .push import PushError
from .refusals import ClusterError
from .settings import ConfigurationError, worker_name
from .socket import Socket
from .worker import Worker

__all__ = [
    "AsyncEmitter",
    "ClusterError",
    "ConfigurationError",
    "Emitter",
    "PresenceEvent",
    "PushError",
    "RefusedError",
    "RoomMember",
    "Socket",
    "Worker",
    "worker_name",
]
