"""Finds the connection and the port of a client at the application, so that a forked child does not keep them open."""

import contextlib
import functools
from contextlib import AbstractContextManager
from typing import Any

from flotilla_worker.process import forks

from ..handshakes.environ import Environ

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
# Middleware can take the port from a header. This range limits the number of ports that are stored.
TCP_PORTS = range(1, 65536)


def keep_socket(start: object, *attributes: str) -> bool:
    try:
        found: Any = functools.reduce(getattr, attributes, start)
        file = found.get_extra_info("socket") if hasattr(found, "get_extra_info") else found
    except AttributeError:
        return False
    return forks.keep_from_children(file, with_port=True)


def keep_uvicorn_socket(receive: object) -> None:
    """Only the outermost application sees this socket. Further in, a proxy's header can replace the address."""
    keep_socket(receive, "__self__", "transport")


def keep_port(environ: Environ) -> None:
    """For a web server that does not show its socket."""
    with contextlib.suppress(KeyError, TypeError, ValueError):
        _, port = environ.get("asgi.scope", {}).get("server") or (None, environ["SERVER_PORT"])
        if int(port) in TCP_PORTS:
            forks.keep_port_from_children(int(port))


def kept_from_children(environ: Environ) -> AbstractContextManager[None]:
    if not any(keep_socket(environ.get(key), *attributes) for key, *attributes in SOCKET_PATHS):
        keep_port(environ)
    return contextlib.nullcontext()
