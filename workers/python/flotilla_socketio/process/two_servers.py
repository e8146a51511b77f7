"""Chooses the server of a process, and ends a process that serves two with different handlers.

One of them would get the clients of the other.
"""

import inspect
from collections.abc import Iterable, Iterator
from contextlib import suppress
from types import CodeType, NoneType
from typing import Any

from flotilla_worker import ConfigurationError
from flotilla_worker.settings import log

from ..settings import role
from . import process, web_servers, wrappers

# The attributes in which wrappers and routers have the applications behind them.
INNER_APPS = ("other_asgi_app", "wsgi_app", "app", "router")


def attribute(owner: object, name: str) -> Any:
    """Runs no code of the application. A lazy proxy could raise, or invent attributes without end."""
    return inspect.getattr_static(owner, name, None)


def mounts_in(app: object, prefix: str, outer: tuple[int, ...]) -> Iterator[tuple[str, Any]]:
    """Yields paths and their servers, in the order in which a request passes them."""
    if app is None or id(app) in outer:
        return
    outer = (*outer, id(app))
    if server := attribute(app, "engineio_server") or attribute(app, "engineio_app"):
        path = attribute(app, "engineio_path") or "/"
        yield path if path.startswith(f"{prefix}/") else prefix + path, server
    for name in INNER_APPS:
        yield from mounts_in(attribute(app, name), prefix, outer)
    routes = attribute(app, "routes")
    for route in routes if isinstance(routes, list) else ():
        path = attribute(route, "path")
        yield from mounts_in(route, prefix + (path.rstrip("/") if isinstance(path, str) else ""), outer)


def served_by(app: object) -> list[Any]:
    """The cluster's servers that requests can reach. An earlier path hides the later ones that begin with it."""
    reachable: dict[str, Any] = {}
    mounts = list(mounts_in(app, "", ()))
    for path, server in mounts:
        if not path.startswith(tuple(reachable)):
            reachable[path] = server
    # A routing function or an unknown router can reach each server that it refers to.
    routed = [server for _, server in wrappers.paths_in(app) if all(server is not it for _, it in mounts)]
    return [server for server in (*reachable.values(), *routed) if server in process.servers]


def instructions(code: CodeType, variables: dict[str, Any]) -> object:
    """Equal for the same source text at two places, also if each place names its own server."""
    names = tuple("" if any(variables.get(name) is it for it in process.servers) else name for name in code.co_names)
    constants = tuple(instructions(it, variables) if isinstance(it, CodeType) else it for it in code.co_consts)
    return code.co_code, names, constants


def switches(function: Any) -> object:
    """Which simple arguments of its factory are set. Two different strings may be mere labels."""
    found = []
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # The variable has no value yet.
            found.append(not isinstance(value := cell.cell_contents, (str, bool, NoneType)) or bool(value))
    return tuple(found)


def behaviour_of(handler: Any) -> object:
    """Includes each decorator, because one may be the login."""
    handler = getattr(handler, "__func__", handler)
    if not inspect.isfunction(handler):
        return getattr(handler, "__qualname__", "")
    inner = getattr(handler, "__wrapped__", None)
    return instructions(handler.__code__, handler.__globals__), switches(handler), inner and behaviour_of(inner)


def handlers_of(server: Any) -> set[tuple[str, str, object]]:
    """Compares code, because the logins of two servers usually have the same name: `connect`."""
    handlers = [(space, *pair) for space, events in server.handlers.items() for pair in events.items()]
    for space, instance in server.namespace_handlers.items():
        handlers += [(space, *pair) for pair in inspect.getmembers(type(instance), inspect.isfunction)]
    return {(space, name, behaviour_of(handler)) for space, name, handler in handlers}


def events_of(server: Any) -> set[tuple[str, str]]:
    return {(space, name) for space, name, _ in handlers_of(server)}


def lacks_handlers(chosen: Any, served: Iterable[Any]) -> bool:
    """`chosen` gets all clients, so it must have each handler of the other servers."""
    return role() != "job" and any(it is not chosen and handlers_of(it) - handlers_of(chosen) for it in served)


def chosen_server(apps: Iterable[object]) -> Any:
    """`apps` are those that web servers show. A module that is imported twice, or a factory, leaves servers behind."""
    if serving := [server for server in process.servers if server.bridge.is_serving]:
        return serving[0]
    # A test suite starts the same server again, or creates one for each test.
    candidates = [server for server in process.servers if not server.bridge.is_started] or process.servers[-1:]
    if len(candidates) > 1:
        candidates = [server for server in candidates if handlers_of(server)] or candidates
        served = [server for app in apps for server in served_by(app)]
        chosen = [server for server in candidates if server in served] or candidates
        # A server with further events is no copy, and may get its own port later.
        if any(events_of(server) - events_of(chosen[-1]) for server in candidates):
            process.fail(ConfigurationError(process.TWO_SERVERS))
        candidates = chosen
    if lacks_handlers(candidates[-1], candidates):
        process.fail(ConfigurationError(process.TWO_SERVERS))
    return candidates[-1]


def check_use(server: Any) -> None:
    """Called when `server` emits, or gets a request in whatever way the application has routed it."""
    if len(process.servers) > 1 and server.bridge and lacks_handlers(serving_or(server), [server]):
        process.fail(ConfigurationError(process.TWO_SERVERS))


def has_conflict(chosen: Any, app: object) -> bool:
    """An application that does not serve `chosen` may be left over from an earlier test."""
    return len(process.servers) > 1 and chosen in (served := served_by(app)) and lacks_handlers(chosen, served)


def check_application(chosen: Any, app: object) -> None:
    if has_conflict(chosen, app):
        process.fail(ConfigurationError(process.TWO_SERVERS))


def check_wsgi_apps(chosen: Any, apps: Iterable[object]) -> None:
    """WSGI does not tell which of `apps` is served. If no web server shows that, only a request does."""
    if not any(has_conflict(chosen, app) for app in apps):
        return
    held = web_servers.held_wsgi_apps()
    for app in held:
        check_application(chosen, app)
    if not held:
        log.warning("%s. If you serve the WSGIApp that has both, it exits at its first request", process.TWO_SERVERS)


def serving_or(server: Any) -> Any:
    return next((other for other in process.servers if other.bridge.is_serving), server)


def check_lifespan(server: Any, app: object) -> None:
    """Called before a lifespan starts `server`. An exception would not do: uvicorn ignores one in a lifespan."""
    if len(process.servers) > 1 and lacks_handlers(serving_or(server), [server, *served_by(app)]):
        process.fail(ConfigurationError(process.TWO_SERVERS))
