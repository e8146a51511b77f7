"""Starts and stops the one server of a process together with its web server.

Clients connect to the nodes, so a worker cannot wait for a request. But WSGI has no event for the start, and a mounted
ASGI application gets none. So this module wraps the function in which each known web server begins to serve.
"""

import functools
import importlib
import importlib.util
import inspect
import logging
import os
import sys
from collections.abc import Callable
from typing import Any, NoReturn

from flotilla_worker import ConfigurationError

from .fronts import ASGIFront
from .middleware import Replay, asgi_replay
from .settings import log

# uvicorn and gunicorn do not start a process again that has ended with this code.
STARTUP_FAILURE = 3
# The function that each WSGI server calls in a process that serves, after it has loaded the application.
WSGI_SERVERS = {
    "gunicorn.workers.base": "Worker.notify",
    "werkzeug.serving": "BaseWSGIServer.serve_forever",
    "gevent.pywsgi": "WSGIServer.start",
    "eventlet.wsgi": "server",
    "waitress.server": "BaseWSGIServer.run",
}
TWO_SERVERS = (
    "This process has two Socket.IO servers with different handlers, and a cluster runs one application. Run the other "
    "in a process of its own, or create it with the class of python-socketio"
)

_servers: list[Any] = []
_uvicorns: list[Any] = []
_wrapped: set[str] = set()


def fail(error: ConfigurationError) -> NoReturn:
    """Ends the process from any task or thread. Its web server would go on and look healthy."""
    log.critical("%s", error)
    logging.shutdown()
    sys.stdout.flush()
    os._exit(STARTUP_FAILURE)


def handlers_of(server: Any) -> frozenset[tuple[str, str, str]]:
    functions = {
        (space, event): function for space in server.handlers for event, function in server.handlers[space].items()
    }
    classes = {(space, ""): type(handler) for space, handler in server.namespace_handlers.items()}
    named = (functions | classes).items()
    return frozenset((key[0], key[1], getattr(inspect.unwrap(handler), "__qualname__", "")) for key, handler in named)


def check_alone(server: Any) -> None:
    if any(other is not server and other.bridge.is_started for other in _servers):
        raise ConfigurationError(TWO_SERVERS)


def chosen_server() -> Any:
    """A module that is imported twice, or a factory, leaves earlier copies of the server behind."""
    if started := [server for server in _servers if server.bridge.is_started]:
        return started[0]
    candidates = [server for server in _servers if handlers_of(server)] or _servers
    if not all(handlers_of(server) <= handlers_of(candidates[-1]) for server in candidates):
        fail(ConfigurationError(TWO_SERVERS))
    return candidates[-1]


def register(server: Any) -> None:
    _servers.append(server)
    if server.is_asyncio_based():
        wrap("uvicorn.server", "Server.startup", note_uvicorn)
        return wrap("uvicorn.server", "Server.main_loop", serve_beside)
    for module, path in WSGI_SERVERS.items():
        package = module.partition(".")[0]
        if package in sys.modules or package in ("werkzeug", "waitress"):
            wrap(module, path, start_before)


def unregister(server: Any) -> None:
    _servers.remove(server)


def forget_links() -> None:
    """A forked child has no link. It emits as any other job does, and a signal must end it at once."""
    for server in _servers:
        server.bridge.is_started = False


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=forget_links)


def wrap(module: str, path: str, wrapper: Callable[[Any], Callable[..., Any]]) -> None:
    if f"{module}.{path}" in _wrapped or not importlib.util.find_spec(module.partition(".")[0]):
        return
    _wrapped.add(f"{module}.{path}")
    *owners, name = path.split(".")
    owner = functools.reduce(getattr, owners, importlib.import_module(module))
    original = getattr(owner, name)
    setattr(owner, name, functools.wraps(original)(wrapper(original)))


def listener_of(owner: Any) -> Any:
    """The listening socket of a web server. eventlet gets the socket itself."""
    if sockets := getattr(owner, "sockets", None):
        return sockets[0]
    listener = getattr(owner, "socket", owner)
    return listener if hasattr(listener, "getsockname") else None


def start_before(original: Callable[..., Any]) -> Callable[..., Any]:
    def serve(*args: Any, **options: Any) -> Any:
        if _servers and not (server := chosen_server()).is_asyncio_based():
            server.bridge.standby.find_listener = functools.partial(listener_of, args[0] if args else options["sock"])
            server.start()
        return original(*args, **options)

    return serve


def start_async_before(original: Callable[..., Any]) -> Callable[..., Any]:
    """A site of aiohttp starts after all start-up handlers of the application."""

    async def serve(*args: Any, **options: Any) -> Any:
        server = chosen_server()
        if server.is_asyncio_based():
            server.bridge.add_start_context()
            server.bridge.standby.find_listener = lambda: listener_of(args[0]._server)
            await server.start()
        return await original(*args, **options)

    return serve


def note_uvicorn(startup: Callable[..., Any]) -> Callable[..., Any]:
    def start(web_server: Any, *args: Any, **options: Any) -> Any:
        _uvicorns.append(web_server)
        return startup(web_server, *args, **options)

    return start


def uvicorn_replay(server: Any) -> Replay | None:
    """Only the web server knows the outermost application, with all its middleware."""
    replays = (asgi_replay(web.config.loaded_app, server, getattr(web.lifespan, "state", {})) for web in _uvicorns)
    return next(filter(None, replays), None)


def serve_beside(main_loop: Callable[..., Any]) -> Callable[..., Any]:
    """The main loop of uvicorn runs after the application's start-up, and before its shutdown."""

    async def serve(web_server: Any) -> None:
        server = chosen_server()
        server.bridge.standby.find_listener = lambda: listener_of(next(iter(web_server.servers), None))
        if not server.is_asyncio_based():
            server.start()
            return await main_loop(web_server)  # type: ignore[no-any-return]
        server.bridge.add_start_context()
        web_server.config.loaded_app = ASGIFront(web_server.config.loaded_app, server)
        await server.start()
        try:
            await main_loop(web_server)
        finally:
            await server.shutdown()

    return serve
