"""Follows the objects of an application from its outermost middleware to the path of a Socket.IO server."""

import gc
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from types import FunctionType, ModuleType
from typing import Any

import engineio  # type: ignore[import-untyped]

from flotilla_worker import ConfigurationError

from ..settings import SKIP_ADVICE
from . import process, web_servers

# The usual beginnings of the parameters' names.
WSGI, ASGI = ("env", "start"), ("scope", "receive", "send")
AMBIGUOUS = (
    "Several applications wrap this Socket.IO server (%s), and the web server does not show which one it serves. So "
    f"their HTTP middleware cannot check clients. Remove the unused ones. {SKIP_ADVICE}"
)


def walk(app: object, skipped: Iterable[object] = ()) -> Iterator[tuple[str, Any]]:
    """Yields the objects that `app` can call, the nearest first. Each comes after the prefix of its mounts."""
    queue = deque[tuple[str, Any]]([("", app)])
    seen = {id(item): item for item in skipped}
    while queue and len(seen) < web_servers.MAX_OBJECTS:
        prefix, item = queue.popleft()
        if id(item) in seen or not gc.is_tracked(item):
            continue
        seen[id(item)] = item
        yield prefix, item
        if type(item) is dict:
            queue.extend((prefix + as_prefix(key), value) for key, value in [*item.items()])
        else:
            if type(item).__module__ == "starlette.routing" and type(item).__name__ == "Mount":
                prefix += item.path
            queue.extend((prefix, inner) for inner in inner_objects(item))


def as_prefix(key: object) -> str:
    return key.rstrip("/") if type(key) is str and key.startswith("/") else ""


def inner_objects(item: Any) -> Iterator[object]:
    referents = list(web_servers.referents(item, False))
    yield from referents
    if type(item) is FunctionType:
        yield from item.__defaults__ or ()
        # A routing function can name an application as `chat.app`.
        for module in (it for it in referents if type(it) is ModuleType):
            yield from map(vars(module).get, item.__code__.co_names)
    elif not web_servers.is_opaque(type(item)):
        yield call_method(item)


def call_method(item: object) -> FunctionType | None:
    methods = (vars(base)["__call__"] for base in type(item).__mro__ if "__call__" in vars(base))
    method = next(methods, None)
    return method if type(method) is FunctionType else None


def paths_in(app: object, skipped: Iterable[object] = ()) -> Iterator[tuple[str | None, Any]]:
    """Yields each server that `app` serves, after its path. That is `None` if a function calls `handle_request`."""
    for prefix, item in walk(app, skipped):
        if not web_servers.serves_path(item):
            continue
        is_app = issubclass(type(item), engineio.WSGIApp | engineio.ASGIApp)
        path = (item.engineio_path or "/") if is_app else None
        # Starlette leaves the prefix in the path, so an `ASGIApp` can have it already.
        if path and not (issubclass(type(item), engineio.ASGIApp) and path.startswith(f"{prefix}/")):
            path = prefix + path
        parts = [*vars(item).values()] if is_app else [*web_servers.referents(item, True)]
        yield from ((path, it) for it in process.servers if any(part is it or part is it.eio for part in parts))


def path_of(app: object, server: object) -> str | None:
    return next((path for path, found in paths_in(app) if found is server), None)


def served_paths(server: Any, served: Iterable[object], interface: tuple[str, ...]) -> list[str]:
    """The longest first, because an inner application lacks the prefix of its mount. Empty if a path is unknown."""

    def paths_of(apps: Iterable[object]) -> set[str | None]:
        # Middleware can hold the engine to read its options, as in Reflex. That is no further way to the server.
        return {path for app in apps for path, found in paths_in(app, [server.eio]) if found is server}

    paths = paths_of(served) or paths_of(app for _, app in global_apps(server, interface))
    known = [path for path in paths if path and "{" not in path]
    return sorted(known, key=lambda path: (-len(path), path)) if len(known) == len(paths) else []


def serves(app: object, server: object) -> bool:
    return any(found is server for _, found in paths_in(app))


def has_interface(item: Any, interface: tuple[str, ...]) -> bool:
    """Runs no code of the application. An ordinary function can have as many parameters, so their names count."""
    if type(item) is not FunctionType:
        method = call_method(item)
        return method is not None and method.__code__.co_argcount == len(interface) + 1
    names = item.__code__.co_varnames[: item.__code__.co_argcount]
    return len(names) == len(interface) and any(map(str.startswith, names, interface))


def global_apps(server: object, interface: tuple[str, ...]) -> list[tuple[str, Any]]:
    """The variables of all modules that have an application which serves `server`. Each name has its module's."""
    found = []
    for module in [it for it in [*sys.modules.values()] if type(it) is ModuleType]:
        if not web_servers.OPAQUE.match(module_name := str(vars(module).get("__name__"))):
            apps = [(name, item) for name, item in [*vars(module).items()] if callable(item)]
            found += [(f"{module_name}:{name}", app) for name, app in apps if has_interface(app, interface)]
    return [(name, app) for name, app in found if serves(app, server)]


def is_bare(app: Any, server: object) -> bool:
    """Whether `app` is the `WSGIApp` or `ASGIApp` of `server`, without middleware."""
    is_app = issubclass(type(app), engineio.WSGIApp | engineio.ASGIApp)
    return is_app and any(value is server for value in vars(app).values())


def outermost_of(named_apps: Iterable[tuple[str, Any]], server: object) -> Any:
    """For a web server that does not show its application. Returns `None` if there is no middleware."""
    apps = {id(app): (name, app) for name, app in named_apps if not is_bare(app, server)}
    if len(apps) < 2:
        return next((app for _, app in apps.values()), None)
    enclosing = [app for _, app in apps.values() if apps.keys() <= {id(item) for _, item in walk(app)}]
    if not enclosing:
        process.fail(ConfigurationError(AMBIGUOUS % ", ".join(name for name, _ in apps.values())))
    # A framework's application and the middleware in its attribute refer to each other.
    attributes = {id(value) for app in enclosing for value in getattr(app, "__dict__", {}).values()}
    return min(enclosing, key=lambda app: id(app) in attributes)
