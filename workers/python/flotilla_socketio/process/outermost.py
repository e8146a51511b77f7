"""Finds the outermost ASGI application of the process, with all its middleware, and its lifespan.

A mounted `ASGIApp` sees neither. But the call for the lifespan lasts as long as the web server, so its task shows both.
"""

import asyncio
import gc
import sys
import weakref
from collections.abc import Callable, Iterator
from types import FrameType, FunctionType
from typing import Any, NamedTuple

from ..handshakes.asgi_replay import ASGIReplay, Message, find_path
from ..handshakes.fronts import ASGIFront
from ..handshakes.replay import Replay
from ..patching import wrap
from . import two_servers, wrappers

_uvicorns: list[Any] = []
_uvicorn_loops = weakref.WeakKeyDictionary[Any, asyncio.AbstractEventLoop]()


class Host(NamedTuple):
    """An ASGI application that a web server serves."""

    app: Any
    # The state of its lifespan.
    state: Message
    loop: asyncio.AbstractEventLoop


class Lifespan(NamedTuple):
    app: Any
    scope: Message
    receive: Any

    @classmethod
    def find(cls, loop: asyncio.AbstractEventLoop | None = None) -> "Lifespan | None":
        """By default, for the running event loop. A dispatcher can run the lifespans of its mounts in later tasks."""
        # The default name of a task ends with a rising number.
        tasks = sorted(asyncio.all_tasks(loop), key=lambda task: (len(task.get_name()), task.get_name()))
        calls = (cls._of(frame) for task in tasks for frame in frames_of(task))
        return next(filter(None, calls), None)

    @classmethod
    def _of(cls, frame: FrameType) -> "Lifespan | None":
        code = frame.f_code
        if code.co_argcount not in (3, 4):
            return None
        *owner, scope, receive, send = map(frame.f_locals.get, code.co_varnames[: code.co_argcount])
        if not (type(scope) is dict and scope.get("type") == "lifespan" and callable(receive) and callable(send)):
            return None
        apps = owner or [item for item in gc.get_referrers(code) if is_running_in(item, frame)]
        return cls(apps[0], scope, receive) if apps and callable(apps[0]) else None

    def waiting_task(self) -> asyncio.Task[Any] | None:
        """The task that waits for the web server's next event. There is none during the start-up."""
        code: Any = getattr(self.receive, "__code__", None)
        return next((task for task in asyncio.all_tasks() if code in (f.f_code for f in frames_of(task))), None)


def frames_of(task: asyncio.Task[Any]) -> Iterator[FrameType]:
    """From the outermost coroutine to the one that waits."""
    coroutine: Any = task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame
        coroutine = coroutine.cr_await


def is_running_in(item: Any, frame: FrameType) -> bool:
    """The functions that one decorator has made differ only in their closures."""
    if type(item) is not FunctionType or item.__code__ is not frame.f_code:
        return False
    cells = zip(frame.f_code.co_freevars, item.__closure__ or (), strict=True)
    return all(frame.f_locals.get(name) is value for name, cell in cells for value in gc.get_referents(cell))


def watch_uvicorn() -> None:
    """uvicorn also tells its application if that has no lifespan, and lets a front take its place."""

    def note(startup: Callable[..., Any]) -> Callable[..., Any]:
        def start(web_server: Any, *args: Any, **options: Any) -> Any:
            _uvicorns[:] = [*(web for web in _uvicorns if not web.should_exit), web_server]
            _uvicorn_loops[web_server] = asyncio.get_running_loop()
            return startup(web_server, *args, **options)

        return start

    wrap("uvicorn.server", "Server.startup", note)


def is_in_uvicorn() -> bool:
    return bool(_uvicorns)


def uvicorn_apps() -> list[object]:
    return [web.config.loaded_app for web in _uvicorns if not web.should_exit]


def uvicorn_serving(server: Any) -> Host | None:
    """Any thread may call it."""
    for web in _uvicorns:
        if not web.should_exit and wrappers.serves(web.config.loaded_app, server):
            return Host(web.config.loaded_app, getattr(web.lifespan, "state", {}), _uvicorn_loops[web])
    return None


def lifespan_serving(server: Any) -> Host | None:
    """For the other web servers. Any thread may call it."""
    for loop in running_loops():
        if (lifespan := Lifespan.find(loop)) and wrappers.serves(lifespan.app, server):
            return Host(lifespan.app, lifespan.scope.get("state", {}), loop)
    return None


def running_loops() -> Iterator[asyncio.AbstractEventLoop]:
    loops = [item for item in gc.get_objects() if issubclass(type(item), asyncio.AbstractEventLoop)]
    return (loop for loop in loops if loop.is_running())


def drops_underscores() -> bool:
    """Whether the ASGI server drops the headers with underscores, as WSGI servers do."""
    return not _uvicorns and any(name in sys.modules for name in ("daphne.server", "gunicorn.workers.gasgi"))


def connect(server: Any) -> None:
    """Lets handshakes pass the application's middleware, and puts the front before it."""
    # Each served application, with the state of its lifespan.
    served: list[tuple[Any, Message]] = []
    for web in _uvicorns:
        two_servers.check_application(server, web.config.loaded_app)
        if not isinstance(web.config.loaded_app, ASGIFront):
            web.config.loaded_app = ASGIFront(web.config.loaded_app, server)
        served.append((web.config.loaded_app.app, getattr(web.lifespan, "state", {})))
    if not _uvicorns and (lifespan := Lifespan.find()):
        two_servers.check_application(server, lifespan.app)
        served.append((lifespan.app, lifespan.scope.get("state", {})))
        # Starlette calls this attribute for each request.
        if (stack := getattr(lifespan.app, "middleware_stack", None)) and not isinstance(stack, ASGIFront):
            lifespan.app.middleware_stack = ASGIFront(stack, server)
    server.bridge.settings_check.paths = find_paths(server, [app for app, _ in served])
    if not server.bridge.skips_middleware:
        server.bridge.replay = find_replay(server, served) or server.bridge.replay


def find_paths(server: Any, served: list[Any]) -> list[str]:
    """The paths at which the application serves `server`, as far as its objects show them."""
    if server.async_mode == "aiohttp":
        return [resource.canonical for resource in server._resources if "{" not in resource.canonical]
    if server.async_mode == "sanic":
        from ..handshakes.sanic_replay import sanic_paths

        return sanic_paths(server)
    if server.async_mode == "tornado":
        from ..handshakes.tornado_replay import tornado_paths

        return tornado_paths(server)
    return wrappers.served_paths(server, served, wrappers.ASGI)


def find_replay(server: Any, served: list[tuple[Any, Message]]) -> Replay | None:
    if server.async_mode == "sanic":
        from ..handshakes.sanic_replay import sanic_replay

        return sanic_replay(server)
    if server.async_mode == "tornado":
        from ..handshakes.tornado_replay import tornado_replay

        return tornado_replay(server)
    if server.async_mode != "asgi":
        return None
    for app, state in served:
        if find_path(app, server) or wrappers.serves(app, server):
            return ASGIReplay(app, server, state)
    # The application can still reach its `ASGIApp` in a way that no object shows, such as a late import.
    if served:
        return ASGIReplay(served[0][0], server, served[0][1]) if server.bridge.has_asgi_app else None
    if server.bridge.replay:
        return None
    app = wrappers.outermost_of(wrappers.global_apps(server, wrappers.ASGI), server)
    return None if app is None else ASGIReplay(app, server, {})


def is_starting_up() -> bool:
    lifespan = None if any(web.started for web in _uvicorns) else Lifespan.find()
    return lifespan is not None and hasattr(lifespan.receive, "__code__") and not lifespan.waiting_task()


def delay_shutdown(delay: Callable[[Callable[[], object]], None]) -> None:
    """Calls `delay` when the web server ends the lifespan, or stops the loop. Its argument lets that go on."""
    loop: Any = asyncio.get_running_loop()
    stop_loop = loop.stop
    loop.stop = lambda: delay(stop_loop)
    task = lifespan.waiting_task() if (lifespan := Lifespan.find()) else None
    # asyncio has no public way to step between a future and the task that waits for it.
    future: Any = getattr(task, "_fut_waiter", None)
    for wake, context in list(getattr(future, "_callbacks", None) or ()):

        def wake_later(_future: object, wake: Any = wake, context: Any = context) -> None:
            delay(lambda: loop.call_soon(wake, future, context=context))

        future.remove_done_callback(wake)
        future.add_done_callback(wake_later)
