"""Notices that this process has begun to wait for connections, without knowing its web server.

Every web server does that in the process that serves, after the application has loaded. A supervisor may hold the same
socket, but never waits for it. Python code waits in a few functions, which get a hook. Native code waits in `epoll`,
whose sockets Linux lists.
"""

import _socket
import asyncio
import contextlib
import gc
import logging
import os
import re
import selectors
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from multiprocessing.process import BaseProcess
from types import CoroutineType, FrameType, FunctionType, ModuleType
from typing import Any, NamedTuple

from .patching import wrap

# Limits the time that `is_for_application` takes in a large application.
MAX_OBJECTS = 100_000
# These refer to all that a process does, and not to what a web server serves.
LEAD_ANYWHERE = (
    ModuleType,
    FrameType,
    CoroutineType,
    threading.Thread,
    BaseProcess,
    logging.Logger,
    asyncio.AbstractEventLoop,
    asyncio.Future,
    asyncio.Handle,
)


class Listener(NamedTuple):
    descriptor: int
    # The result of `getsockname`: a tuple for TCP.
    address: Any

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
            return cls(descriptor, view.getsockname()) if is_listening(view) else None
        except OSError:
            return None
        finally:
            view.detach()

    @property
    def is_open(self) -> bool:
        return Listener.of(self.descriptor) == self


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


def hook_waits(notice: Callable[[Iterable[Any]], None]) -> None:
    """`notice` gets the files for which a thread is about to wait, in that thread."""

    def before(files_of: Callable[..., Iterable[Any]]) -> Callable[[Any], Callable[..., Any]]:
        def wrapper(original: Callable[..., Any]) -> Callable[..., Any]:
            def wait(*args: Any, **options: Any) -> Any:
                notice(files_of(*args, **options))
                return original(*args, **options)

            return wait

        return wrapper

    def after_creation(original: Callable[..., Any]) -> Callable[..., Any]:
        async def create_server(*args: Any, **options: Any) -> Any:
            created = await original(*args, **options)
            notice(created.sockets if created.is_serving() else ())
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
        wrap("gevent.baseserver", "BaseServer.start_accepting", before(lambda web: [getattr(web, "socket", None)]))
    if "eventlet" in sys.modules:
        wrap("eventlet.greenio.base", "GreenSocket.accept", before(lambda listener: [listener]))


def is_importing() -> bool:
    """Whether any thread is in the middle of a module, apart from the main script."""
    frames = (frame for top in sys._current_frames().values() for frame in callers(top))
    return any(frame.f_code.co_name == "<module>" and frame.f_globals.get("__name__") != "__main__" for frame in frames)


def callers(frame: FrameType | None) -> Iterator[FrameType]:
    while frame:
        yield frame
        frame = frame.f_back


def is_for_application(listener: Listener, servers: list[Any]) -> bool:
    """For the thread that waits. Jobs and supervisors listen too: for metrics, debuggers and their own children.

    A web server differs from them in that its variables lead to the application, and so to one of `servers`.
    """
    is_main = threading.current_thread() is threading.main_thread()
    # The socket that controls a supervisor leads to the application that the supervisor has loaded.
    if not isinstance(listener.address, tuple) and not is_main and asyncio._get_running_loop():
        return False
    queue = deque[object]()
    for frame in callers(sys._getframe()):
        if frame.f_code.co_name != "<module>" and frame.f_globals.get("__package__") != __package__:
            queue.extend(frame.f_locals.values())
    wanted, seen = set(map(id, servers)), dict[int, object]()
    while queue and len(seen) < MAX_OBJECTS:
        if id(item := queue.popleft()) in wanted:
            return True
        if id(item) not in seen and gc.is_tracked(item):
            seen[id(item)] = item
            queue.extend(referents(item))
    return bool(queue) and is_main


def referents(item: Any) -> Iterator[object]:
    if type(item) is FunctionType:
        if item.__globals__.get("__package__") != __package__:
            yield item.__closure__
            yield from (item.__globals__.get(name) for name in item.__code__.co_names)
    elif issubclass(type(item), type):
        # A class that a function has made can enclose the server, as the handler for Tornado does.
        yield from (vars(base) for base in item.__mro__ if "<locals>" in base.__qualname__)
    elif not issubclass(type(item), LEAD_ANYWHERE):
        yield from gc.get_referents(item)
