"""Finds the connection of a client at the application's own port, so that a forked child does not keep it open."""

import contextlib
import functools
from contextlib import AbstractContextManager
from typing import Any

from flotilla_worker import forks

from .environ import Environ

# For each web server: its key in the environ, and the attributes that lead from there to a socket or a transport.
SOCKET_PATHS = (
    ("werkzeug.socket",),
    ("gunicorn.socket",),
    ("aiohttp.request", "transport"),
    ("sanic.request", "transport"),
    ("tornado.handler", "request", "connection", "stream", "socket"),
    ("tornado.handler", "ws_connection", "stream", "socket"),
    # gevent and eventlet
    ("wsgi.input", "rfile"),
)


def keep_socket(start: object, *attributes: str) -> bool:
    try:
        found: Any = functools.reduce(getattr, attributes, start)
        file = found.get_extra_info("socket") if hasattr(found, "get_extra_info") else found
    except AttributeError:
        return False
    return forks.keep_from_children(file)


def keep_uvicorn_socket(receive: object) -> None:
    """Only the outermost application sees this socket. Further in, a proxy's header can replace the address."""
    keep_socket(receive, "__self__", "transport")


def kept_from_children(environ: Environ) -> AbstractContextManager[None]:
    if any(keep_socket(environ.get(key), *attributes) for key, *attributes in SOCKET_PATHS):
        return contextlib.nullcontext()
    scope = environ.get("asgi.scope", {})
    try:
        host, port = scope.get("client") or (environ["REMOTE_ADDR"], environ["REMOTE_PORT"])
        _, server_port = scope.get("server") or (None, environ["SERVER_PORT"])
        return forks.keeping_from_children(forks.Client(host, int(port), int(server_port)))
    except (KeyError, TypeError, ValueError):
        return contextlib.nullcontext()
