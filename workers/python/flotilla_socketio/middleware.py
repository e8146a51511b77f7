"""Passes a client's handshake through the HTTP middleware of the application, which the client has gone around.

The middleware may refuse the request, and handlers expect what it adds, such as `scope["user"]`.
"""

import abc
import asyncio
import contextvars
import gc
import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from . import wrappers
from .environ import Environ
from .settings import SKIP_ADVICE

# Changes the `environ`. Returns the HTTP status of a refusal, or `None`.
Replay = Callable[[Environ], Awaitable[int | None]]
Message = dict[str, Any]
# The usual statuses of a request that has gone to another route than that of Socket.IO.
OTHER_ROUTE = (200, 404, 405)
GUESSED_PATH = (
    "the application has refused a handshake at %s with status %d. If it serves Socket.IO at another path, set "
    f"engine.path of the nodes to that path. {SKIP_ADVICE}"
)
NO_COOKIES = (
    "the application's HTTP middleware has set a cookie for a handshake. Cookies are not sent, because the nodes "
    "answer the handshake. Set the cookie in an HTTP request before the client connects"
)

# During a replay, `handle_request` adds its first argument to this list, and serves nobody.
arrivals = contextvars.ContextVar[list[Any] | None]("flotilla_arrivals", default=None)


async def arrival_of(request: Awaitable[object]) -> Any:
    arrived: list[Any] = []
    token = arrivals.set(arrived)
    try:
        await request
    finally:
        arrivals.reset(token)
    return arrived[0] if arrived else None


class PathReplay(abc.ABC):
    """Tries the path that the application's objects show, and then the nodes' `engine.path`, until one has arrived.

    It never takes the path of the request: a client must not be able to choose one that skips the middleware.
    """

    def __init__(self, bridge: Any, path: str | None) -> None:
        self.bridge = bridge
        self._path = path
        self._is_confirmed = False

    @abc.abstractmethod
    async def run(self, environ: Environ, path: str) -> int | None:
        """Like a `Replay`, at this path."""

    async def __call__(self, environ: Environ) -> int | None:
        paths = [self._path] if self._is_confirmed else [self._path, self.bridge.node_path]
        status = None
        for path in dict.fromkeys(filter(None, paths)):
            status = await self.run(environ, path)
            if status is None:
                self._path = path
                self._is_confirmed = True
            if status not in OTHER_ROUTE:
                return status
        # Middleware can also refuse with such a status, so the client must not pass.
        if not self._is_confirmed:
            self.bridge.warn_once("guessed path", GUESSED_PATH % (path, status))
        return status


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

    async def __call__(self, environ: Environ) -> int | None:
        scope = environ["asgi.scope"]
        # Never the path of the request: a client must not be able to choose one that skips the middleware.
        node_path = self._bridge.node_path
        path = self._path or (node_path if node_path.endswith(self._likely_path) else self._likely_path)
        result = await self._run(scope, path)
        if isinstance(result, int):
            if not self._path:
                self._bridge.warn_once("guessed path", GUESSED_PATH % (path, result))
            return result
        self._path = path
        environ["asgi.scope"] = result
        return None

    async def _run(self, scope: Message, path: str) -> Message | int:
        """Returns the scope that has arrived, or else the status of the response."""
        scope = scope | {"path": path, "raw_path": path.encode(), "state": dict(self._state)}
        messages: list[Message] = [{"type": "http.request" if scope["type"] == "http" else "websocket.connect"}]
        statuses: list[int] = []
        is_answered = asyncio.Event()

        async def receive() -> Message:
            if messages:
                return messages.pop()
            await is_answered.wait()
            return {"type": f"{scope['type']}.disconnect", "code": 1000}

        async def send(message: Message) -> None:
            statuses.append(message.get("status", 403))
            if any(name.lower() == b"set-cookie" for name, _ in message.get("headers", ())):
                self._bridge.warn_once("cookies", NO_COOKIES)
            if message["type"] != "http.response.start" and not message.get("more_body"):
                is_answered.set()

        return await arrival_of(self._app(scope, receive, send)) or (statuses[0] if statuses else 500)


async def answer_asgi_replay(scope: Message, _receive: object, send: Callable[[Message], Awaitable[None]]) -> None:
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b""})
    else:
        await send({"type": "websocket.close"})
