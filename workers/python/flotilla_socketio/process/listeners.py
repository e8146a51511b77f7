"""Notices that this process has begun to wait for connections, without knowing its web server.

Every web server does that in the process that serves, after the application has loaded. A supervisor may hold the same
socket, but never waits for it. Python code waits in a few functions, which get a hook. Native code waits in `epoll`,
whose sockets Linux lists.
"""

import _socket
import contextlib
import os
import re
import selectors
import sys
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from ..patching import wrap


class Listener(NamedTuple):
    descriptor: int
    # The result of `getsockname`: a tuple for TCP.
    address: Any
    # Tells a new socket from a closed one that had the same descriptor and address.
    inode: int = 0

    @classmethod
    def of(cls, file: Any) -> "Listener | None":
        """`file` is a descriptor, or anything that has one."""
        try:
            descriptor = file if isinstance(file, int) else file.fileno()
            # With this flag, Python does not apply its default timeout to the descriptor.
            view = _socket.socket(-1, _socket.SOCK_STREAM | getattr(_socket, "SOCK_NONBLOCK", 0), 0, descriptor)
        except (AttributeError, OSError, TypeError, ValueError):
            return None
        try:
            return cls(descriptor, view.getsockname(), inode_of(descriptor)) if is_listening(view) else None
        except OSError:
            return None
        finally:
            view.detach()

    @property
    def is_open(self) -> bool:
        return Listener.of(self.descriptor) == self


def inode_of(descriptor: int) -> int:
    return os.fstat(descriptor).st_ino if os.name == "posix" else 0


def is_listening(view: _socket.socket) -> bool:
    with contextlib.suppress(OSError):
        return bool(view.getsockopt(_socket.SOL_SOCKET, _socket.SO_ACCEPTCONN))
    # macOS does not answer that question.
    with contextlib.suppress(OSError):
        view.getpeername()
        return False
    return view.getsockopt(_socket.SOL_SOCKET, _socket.SO_TYPE) == _socket.SOCK_STREAM


def listeners_among(files: Iterable[Any]) -> list[Listener]:
    return [listener for file in files if (listener := Listener.of(file))]


def open_listeners() -> list[Listener]:
    with contextlib.suppress(OSError):
        return listeners_among(map(int, os.listdir("/dev/fd")))
    return []


def polled_listeners() -> list[Listener]:
    """The sockets for which any `epoll` of this process waits."""
    descriptors: list[bytes] = []
    with contextlib.suppress(OSError):
        for name in os.listdir("/proc/self/fd"):
            with contextlib.suppress(OSError):
                if os.readlink(f"/proc/self/fd/{name}") == "anon_inode:[eventpoll]":
                    with open(f"/proc/self/fdinfo/{name}", "rb") as details:
                        descriptors += re.findall(rb"^tfd:\s*(\d+)", details.read(), re.MULTILINE)
    return listeners_among(map(int, descriptors))


def hook_waits(notice: Callable[[Iterable[Any], object], None]) -> None:
    """`notice` gets the files for which a thread is about to wait, in that thread, and their owner if it is known."""

    def before(files_of: Callable[..., Iterable[Any]], is_owner: bool = False) -> Callable[[Any], Callable[..., Any]]:
        def wrapper(original: Callable[..., Any]) -> Callable[..., Any]:
            def wait(*args: Any, **options: Any) -> Any:
                notice(files_of(*args, **options), args[0] if is_owner else None)
                return original(*args, **options)

            return wait

        return wrapper

    def after_creation(original: Callable[..., Any]) -> Callable[..., Any]:
        async def create_server(*args: Any, **options: Any) -> Any:
            created = await original(*args, **options)
            notice(created.sockets if created.is_serving() else (), (args, options))
            return created

        return create_server

    def registered(_selector: object, fileobj: Any, events: int, data: object = None) -> list[Any]:
        return [fileobj] if events & selectors.EVENT_READ else []

    wrap("socket", "socket.accept", before(lambda listener: [listener]))
    wrap("select", "select", before(lambda rlist=(), *_, **__: rlist if isinstance(rlist, list | tuple) else ()))
    wrap("selectors", "_BaseSelectorImpl.register", before(registered))
    # These event loops wait in native code. Their hooks tell the thread, and also work without Linux.
    wrap("asyncio", "BaseEventLoop.create_server", after_creation)
    wrap("uvloop", "Loop.create_server", after_creation)
    wrap("uvloop", "Loop.create_unix_server", after_creation)
    if "gevent" in sys.modules:
        hook = before(lambda web: [getattr(web, "socket", None)], is_owner=True)
        wrap("gevent.baseserver", "BaseServer.start_accepting", hook)
    if "eventlet" in sys.modules:
        wrap("eventlet.greenio.base", "GreenSocket.accept", before(lambda listener: [listener]))
