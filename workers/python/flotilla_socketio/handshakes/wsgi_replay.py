"""Passes the copy of a request through a WSGI application, and through an ASGI application in which that is mounted."""

import asyncio
import os
import secrets
import sys
from collections.abc import Callable, Iterable
from typing import Any

from ..process import outermost, wrappers
from .asgi_replay import Message, response_of
from .environ import Environ, Headers, Response, environ_of, scope_of
from .fronts import IS_LOCAL
from .replay import FAILURE, MAX_BODY_BYTES, PathReplay, Replay, RequestCopy

# The key of a replayed `environ` for its `RequestCopy`. Middleware can pass the request to another thread.
COPY_KEY = "flotilla.copy"
# An adapter from ASGI to WSGI builds a new `environ`. So this header has the copy's key in `mounted_copies`.
COPY_HEADER, COPY_HEADER_KEY = b"flotilla-copy", "HTTP_FLOTILLA_COPY"
mounted_copies: dict[str, RequestCopy] = {}
# Seconds after which a thread stops waiting for the event loop, which may have ended.
LOOP_WAIT = 60


def copy_in(environ: Environ) -> RequestCopy | None:
    return environ.get(COPY_KEY) or mounted_copies.get(environ.get(COPY_HEADER_KEY, ""))


def answer_copy(copy: RequestCopy, environ: Environ, start_response: Callable[..., object]) -> Any:
    return copy.answer({k: v for k, v in environ.items() if k not in (COPY_KEY, COPY_HEADER_KEY)}, start_response)


class WSGIReplay(PathReplay):
    def __init__(self, app: Any, server: Any) -> None:
        super().__init__(server.bridge, wrappers.path_of(app, server))
        self._app = app

    async def run(self, copy: RequestCopy, path: str) -> Response:
        environ = environ_of(copy.request, is_asyncio=False)
        target = f"{path}?{environ['QUERY_STRING']}"
        environ |= {"PATH_INFO": path, "RAW_URI": target, "REQUEST_URI": target, COPY_KEY: copy, IS_LOCAL: True}
        # gunicorn does the same. Otherwise, a redirect to HTTPS would refuse all clients behind a balancer.
        if environ.get("HTTP_X_FORWARDED_PROTO") == "https":
            environ["wsgi.url_scheme"] = "https"
        heads: list[Response] = []
        body = bytearray()

        def start_response(status: str, headers: Headers, exc_info: object = None) -> object:
            heads.append(Response(int(status[:3]), headers))
            return body.extend

        parts = self._app(environ, start_response)
        try:
            for part in parts:
                body.extend(part)
                if len(body) > MAX_BODY_BYTES:
                    break
        finally:
            if hasattr(parts, "close"):
                parts.close()
        return copy.without_websocket_headers(heads[-1]._replace(body=bytes(body))) if heads else FAILURE


class MountedReplay(PathReplay):
    """For a WSGI application inside an ASGI application, such as Flask in FastAPI."""

    def __init__(self, app: Any, server: Any, state: Message, loop: asyncio.AbstractEventLoop | None) -> None:
        """`loop` is that of the web server, to which the connections of the middleware may be bound."""
        super().__init__(server.bridge, wrappers.path_of(app, server))
        self._app = app
        self._state = state
        self._loop = loop

    async def run(self, copy: RequestCopy, path: str) -> Response:
        # The adapters take no WebSocket, so its copy is an HTTP request with the header `Upgrade`.
        scope = scope_of(copy.request, path, is_websocket=False)
        scope["state"] = dict(self._state)
        key = secrets.token_hex(16)
        # Some adapters would merge a header with underscores into one that a proxy has set. WSGI servers drop it.
        headers = [(name, value) for name, value in scope["headers"] if b"_" not in name and name != COPY_HEADER]
        scope["headers"] = [*headers, (COPY_HEADER, key.encode())]
        mounted_copies[key] = copy
        try:
            if self._loop and self._loop.is_running():
                running = asyncio.run_coroutine_threadsafe(response_of(self._app, scope), self._loop)
                try:
                    response = running.result(LOOP_WAIT)
                finally:
                    running.cancel()
            else:
                response = asyncio.run(response_of(self._app, scope))
        finally:
            del mounted_copies[key]
        return copy.without_websocket_headers(response)


def wsgi_replay(server: Any, served: Iterable[object]) -> Replay | None:
    """`served` has the applications of the web servers that show them."""
    if host := outermost.uvicorn_serving(server):
        return MountedReplay(host.app, server, host.state, host.loop)
    wsgi_apps = (app for app in served if not wrappers.has_interface(app, wrappers.ASGI))
    if (app := next((app for app in wsgi_apps if wrappers.serves(app, server)), None)) is not None:
        return WSGIReplay(app, server)
    asgi_apps = wrappers.global_apps(server, wrappers.ASGI)
    if asgi_apps and (host := outermost.lifespan_serving(server)):
        return MountedReplay(host.app, server, host.state, host.loop)
    app = wrappers.outermost_of([*asgi_apps, *candidates(server)], server)
    if any(app is asgi_app for _, asgi_app in asgi_apps):
        return MountedReplay(app, server, {}, next(outermost.running_loops(), None))
    return None if app is None else WSGIReplay(app, server)


def candidates(server: Any) -> list[tuple[str, Any]]:
    apps = wrappers.global_apps(server, wrappers.WSGI)
    if named := [(name, app) for name, app in apps if name.partition(":")[2] == name_in_uwsgi()]:
        return named
    flask_app = server.bridge.handshakes.extra_environ.get("flask.app")
    return [("Flask's app", flask_app), *apps] if wrappers.serves(flask_app, server) else apps


def name_in_uwsgi() -> str | None:
    """The variable that uWSGI serves."""
    options = getattr(sys.modules.get("uwsgi"), "opt", None)
    if options is None:
        return None
    module, name = (
        os.fsdecode(it) if isinstance(it := options.get(key), bytes) else "" for key in ("module", "callable")
    )
    return module.partition(":")[2] or name or "application"
