"""Passes the copy of a request through an ASGI application."""

import asyncio
import gc
import inspect
from http import HTTPStatus
from typing import Any

from ..process import wrappers
from ..settings import log
from .environ import Environ, Headers, Response, scope_of
from .replay import FAILURE, GUESSED_PATH, MAX_BODY_BYTES, RequestCopy, handling

Message = dict[str, Any]
# ASGI prescribes this status for a WebSocket that is closed before it is accepted.
CLOSED_WEBSOCKET = Response(HTTPStatus.FORBIDDEN, [("content-type", "text/plain; charset=utf-8")])


def find_path(app: Any, server: object, prefix: str = "", outer: tuple[int, ...] = ()) -> str | None:
    """Follows wrappers and the routes of Starlette to the `ASGIApp` of `server`."""
    if app is None or id(app) in outer:
        return None
    outer = (*outer, id(app))
    if getattr(app, "engineio_server", None) is server:
        own: str = app.engineio_path or "/"
        return own if own.startswith(f"{prefix}/") else prefix + own
    routes = getattr(app, "routes", None)
    if isinstance(routes, list):
        mounts = [(getattr(route, "app", None), prefix + getattr(route, "path", "").rstrip("/")) for route in routes]
        # The function of an ordinary route can enclose the whole application.
        mounts = [mount for mount, route in zip(mounts, routes, strict=True) if not is_endpoint(route)]
        return next(filter(None, (find_path(inner, server, path, outer) for inner, path in mounts)), None)
    return find_path(getattr(app, "app", None) or enclosed_app(app), server, prefix, outer)


def is_endpoint(route: Any) -> bool:
    return inspect.isroutine(getattr(route, "endpoint", None))


def enclosed_app(app: Any) -> Any:
    """Middleware can be a function. One that encloses several applications chooses by a path that nobody can tell."""
    values = gc.get_referents(*app.__closure__ or ()) if inspect.isfunction(app) else ()
    apps = [value for value in values if callable(value) and not inspect.isclass(value)]
    return apps[0] if len(apps) == 1 else None


class ASGIReplay:
    """If `find_path` fails, a router may expect a further prefix. The nodes' `engine.path` then has it."""

    def __init__(self, app: Any, server: Any, state: Message) -> None:
        self._app = app
        self._bridge = server.bridge
        self._state = state
        self._path = find_path(app, server)
        self._likely_path = self._path or wrappers.path_of(app, server) or "/"

    async def __call__(self, copy: RequestCopy) -> Response:
        # Never the path of the request: a client must not be able to choose one that skips the middleware.
        node_path = self._bridge.node_path
        path = self._path or (node_path if node_path.endswith(self._likely_path) else self._likely_path)
        scope = scope_of(copy.request, path, copy.request.is_websocket) | {"state": dict(self._state)}
        copy.accept_websocket = accept_websocket
        with handling(copy):
            response = await response_of(self._app, scope)
        if copy.engine:
            self._path = path
        elif not self._path and copy.request.method == "GET":
            self._bridge.warn_once("guessed path", GUESSED_PATH % (path, response.status))
        # Middleware can accept a WebSocket only to close it with a code of its own.
        return CLOSED_WEBSOCKET if response.status == 101 and not copy.environ else response


async def accept_websocket(environ: Environ) -> None:
    await environ["asgi.send"]({"type": "websocket.accept"})


async def response_of(app: Any, scope: Message) -> Response:
    """Does the part of the web server, for a request without a body."""
    messages: list[Message] = [{"type": "http.request" if scope["type"] == "http" else "websocket.connect"}]
    disconnect = {"type": f"{scope['type']}.disconnect", "code": 1000}
    heads: list[Response] = []
    body = bytearray()
    is_answered = asyncio.Event()

    async def receive() -> Message:
        if messages:
            return messages.pop()
        await is_answered.wait()
        return disconnect

    async def send(message: Message) -> None:
        kind: str = message["type"]
        if kind.endswith("http.response.start"):
            return heads.append(Response(message["status"], headers_of(message)))
        if kind == "websocket.accept":
            heads.append(Response(101, headers_of(message)))
        elif kind == "websocket.close":
            heads.append(CLOSED_WEBSOCKET)
        elif len(body) <= MAX_BODY_BYTES:
            body.extend(message.get("body", b""))
        if not message.get("more_body") or len(body) > MAX_BODY_BYTES:
            is_answered.set()

    try:
        await app(scope, receive, send)
    except Exception:
        # Starlette sends its own error page, and then raises the exception again.
        log.exception("the application has failed to handle a request for Socket.IO")
    return heads[0]._replace(body=bytes(body)) if heads else FAILURE


def headers_of(message: Message) -> Headers:
    return [(name.decode("latin-1"), value.decode("latin-1")) for name, value in message.get("headers", ())]
