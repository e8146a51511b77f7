"""Tells the web server of the application from the other ports of a process: for metrics, debuggers and RPC.

The web server holds the object that serves Socket.IO's path. A job can import that object, but gives it to no port.
"""

import gc
import inspect
import itertools
import re
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from types import CoroutineType, FrameType, FunctionType, MethodType, ModuleType
from typing import Any

import engineio  # type: ignore[import-untyped]

from ..stacks import all_frames, callers
from . import process

# Clients connect to the nodes, so an application need not serve Socket.IO's path. Under the first group of web
# servers, handlers are enough. Under the second, the application must also use the Socket.IO server.
DEDICATED = re.compile(r"(uvicorn|granian|bjoern|socketify)\b")
GENERAL = re.compile(r"(gunicorn|hypercorn|daphne|waitress|werkzeug\.serving|gevent\.pywsgi|eventlet\.wsgi)\b")
# The frames of these modules have the application that they serve.
HOLDING = re.compile(rf"{DEDICATED.pattern}|{GENERAL.pattern}|(gevent\.baseserver|socketserver|cheroot)\b")
# The objects of these modules are web servers that can run in a native event loop.
IN_ANY_LOOP = ("tornado.httpserver", "aiohttp.web_server", "sanic.server.async_server", "twisted.web.server")
# These modules wait on behalf of their caller.
WAITING = re.compile(r"flotilla_socketio|asyncio\.selector_events|(.*\.)?(selectors|_?socket3?|ssl|greenio)\b")
# The objects of these modules refer to all that a process does, and not to what a port serves.
OPAQUE = re.compile(
    r"(_?asyncio(?!\.protocols)|threading|multiprocessing|logging|prometheus_client|(flask_|flotilla_)?socketio)\b"
)
# Where web servers keep the WSGI application that they serve: in an attribute of their object, or in a variable.
APP_ATTRIBUTES = ("wsgi", "application", "wsgi_app", "app")
APP_VARIABLES = {"waitress": "app", "eventlet": "site", "granian": "callback", "bjoern": "wsgi_app"}
# Limits the time of a search in a large application.
MAX_OBJECTS = 100_000


def of_caller(owner: object) -> str | None:
    """Names the web server, if the caller is one. Without an `owner` of the port, that is the package that waits."""
    frames = list(itertools.dropwhile(lambda frame: WAITING.match(module_of(frame)), callers(sys._getframe())))
    package, own = next(itertools.groupby(frames, lambda frame: module_of(frame).partition(".")[0]), ("", ()))
    roots = variables(own) if owner is None else [owner]
    if "asyncio.streams" in map(module_of, frames):  # The callback of `start_server` gets plain TCP.
        roots = []
    # gevent serves WSGI and plain TCP with the same functions.
    return known_among(frames) or (package if holds_path(roots, bool(GENERAL.match(type(owner).__module__))) else None)


def of_process() -> str | None:
    """Names a web server that waits in native code, where no hook sees it."""
    for name in ("uwsgi", "mod_wsgi", "meinheld", "pyruvate"):  # These have no frames.
        if name in sys.modules and (process.has_handlers() or any(map(serves_path, gc.get_objects()))):
            return name
    # `gc.get_objects` comes last: its references make a `tuple(iterator)` fail that another thread is running.
    if known := known_among(all_frames()):
        return known
    found = (item for item in gc.get_objects() if type(item).__module__ in IN_ANY_LOOP and holds_path([item], False))
    return next((type(item).__module__ for item in found), None)


def known_among(frames: list[FrameType]) -> str | None:
    known = [frame for frame in frames if DEDICATED.match(module_of(frame)) or GENERAL.match(module_of(frame))]
    if not known:
        return None
    name = module_of(known[0]).partition(".")[0]
    return name if (DEDICATED.match(name) and process.has_handlers()) or holds_path(variables(known), True) else None


def is_importing() -> bool:
    """Whether any thread is in the middle of a module, apart from the main script."""
    return any(frame.f_code.co_name == "<module>" and module_of(frame) != "__main__" for frame in all_frames())


def is_preloading() -> bool:
    """Whether the caller is gunicorn's master, which loads the application for its children."""
    frames = callers(sys._getframe())
    return any(module_of(frame) == "gunicorn.arbiter" and frame.f_code.co_name == "setup" for frame in frames)


def is_reloader_of_uvicorn() -> bool:
    return any(module_of(frame) == "uvicorn.supervisors.basereload" for frame in all_frames())


def module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def variables(frames: Iterable[FrameType]) -> list[object]:
    return [value for frame in frames if frame.f_code.co_name != "<module>" for value in [*frame.f_locals.values()]]


def served_apps(owner: object = None) -> list[object]:
    """The applications that running WSGI servers show, with all their middleware. Those of the caller come first."""
    frames = [frame for frame in (*callers(sys._getframe()), *all_frames()) if HOLDING.match(module_of(frame))]
    apps = [frame.f_locals.get(APP_VARIABLES.get(module_of(frame).partition(".")[0], "")) for frame in frames]
    for web_server in (owner, *(frame.f_locals.get("self") for frame in frames)):
        apps += [inspect.getattr_static(web_server, name, None) for name in APP_ATTRIBUTES]
    return list({id(app): app for app in apps if callable(app)}.values())


def held_wsgi_apps() -> list[object]:
    """The `WSGIApp`s that a running web server refers to. One without frames, such as uWSGI, shows none."""
    frames = [frame for frame in all_frames() if HOLDING.match(module_of(frame))]
    queue, seen = deque(variables(frames)), dict[int, object]()
    while queue and len(seen) < MAX_OBJECTS:
        if id(item := queue.popleft()) not in seen and gc.is_tracked(item):
            seen[id(item)] = item
            # A function of the application may name an app that it never calls.
            if type(item) is not FunctionType or HOLDING.match(str(item.__globals__.get("__name__"))):
                queue.extend(referents(item, True))
    return [item for item in seen.values() if issubclass(type(item), engineio.WSGIApp)]


def holds_path(roots: Iterable[object], is_web_server: bool, only: Any = None) -> bool:
    """Looks for the path of the server `only`, or by default for that of any server with a cluster."""
    queue, seen = deque(roots), dict[int, object]()
    is_server_enough = is_web_server and process.has_handlers()
    while queue and len(seen) < MAX_OBJECTS:
        if id(item := queue.popleft()) not in seen and gc.is_tracked(item):
            if serves_path(item, only) or (is_server_enough and is_server(item, only)):
                return True
            seen[id(item)] = item
            queue.extend(referents(item, is_web_server, only))
    return bool(queue) and is_server_enough


def is_server(item: object, only: Any = None) -> bool:
    return any(item is server or item is server.eio for server in (process.servers if only is None else [only]))


def serves_path(item: Any, only: Any = None) -> bool:
    """Finds `WSGIApp`, `ASGIApp`, the route of `attach`, and a function that passes requests on, as for Tornado."""
    if type(item) is MethodType:
        return is_server(item.__self__, only) and item.__name__ in ("handle_request", "_pass_on")
    if type(item) is FunctionType:
        return "handle_request" in item.__code__.co_names and any(is_server(it, only) for it in referents(item, True))
    is_app = issubclass(type(item), engineio.WSGIApp | engineio.ASGIApp)
    return is_app and any(is_server(it, only) for it in vars(item).values())


def referents(item: Any, is_web_server: bool, only: Any = None) -> Iterator[object]:
    if type(item) is FunctionType:
        yield from gc.get_referents(*item.__closure__ or ())
        # Middleware for WSGI or ASGI has several parameters. Other functions only read the application's state.
        if is_web_server or item.__code__.co_argcount > 1 or item.__code__.co_flags & inspect.CO_VARARGS:
            yield from (item.__globals__.get(name) for name in item.__code__.co_names)
    elif issubclass(type(item), type):
        # The handler for Tornado is a class that encloses the server.
        methods = (method for base in item.__mro__ for method in [*vars(base).values()])
        yield from (method for method in methods if type(method) is FunctionType and serves_path(method, only))
    elif issubclass(type(item), engineio.WSGIApp | engineio.ASGIApp) or not is_opaque(type(item)):
        yield from gc.get_referents(item)


def is_opaque(kind: type) -> bool:
    is_code = issubclass(kind, ModuleType | FrameType | CoroutineType)
    return is_code or any(OPAQUE.match(str(base.__module__)) for base in kind.__mro__)
