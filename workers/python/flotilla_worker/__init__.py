"""Handles the Socket.IO events of a Flotilla cluster with asyncio."""

from .calls.members import RoomMember
from .calls.presence import PresenceEvent
from .calls.refusals import ClusterError
from .emitter.emitter import AsyncEmitter, Emitter
from .emitter.push import PushError
from .settings import ConfigurationError, worker_name
from .sockets.dispatcher import RefusedError
from .sockets.socket import Socket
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
