"""Handles the Socket.IO events of a Flotilla cluster with asyncio."""

from .dispatcher import RefusedError
from .settings import ConfigurationError
from .socket import Socket
from .worker import Worker

__all__ = ["ConfigurationError", "RefusedError", "Socket", "Worker"]
