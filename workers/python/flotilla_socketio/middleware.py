"""Passes a client's handshake through the HTTP middleware of the application, which the client has gone around.

The middleware may refuse the request, and handlers expect what it adds, such as `scope["user"]`.
"""

import asyncio
import contextvars
import gc
import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from .environ import Environ

# Changes the `environ`. Returns the HTTP status of a refusal, or `None`.
Replay = Callable[[Environ], Awaitable[int | None]]
Message = dict[str, Any]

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


def asgi_replay(app: Any, server: object, state: Message) -> Replay | None:
    if not (path := find_path(app, server)):
        return None

    async def replay(environ: Environ) -> int | None:
        scope = environ["asgi.scope"] | {"path": path, "raw_path": path.encode(), "state": dict(state)}
        is_http = scope["type"] == "http"
        messages: list[Message] = [{"type": "http.request" if is_http else "websocket.connect"}]
        statuses: list[int] = []
        is_answered = asyncio.Event()

        async def receive() -> Message:
            if messages:
                return messages.pop()
            await is_answered.wait()
            return {"type": f"{scope['type']}.disconnect", "code": 1000}

        async def send(message: Message) -> None:
            statuses.append(message.get("status", 403))
            if message["type"] != "http.response.start" and not message.get("more_body"):
                is_answered.set()

        if arrived := await arrival_of(app(scope, receive, send)):
            environ["asgi.scope"] = arrived
            return None
        return statuses[0] if statuses else 500

    return replay


async def answer_asgi_replay(scope: Message, _receive: object, send: Callable[[Message], Awaitable[None]]) -> None:
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b""})
    else:
        await send({"type": "websocket.close"})


class Transport:
    """As much of a transport as a request of aiohttp asks for."""

    def __init__(self, environ: Environ) -> None:
        self._details = {"peername": (environ["REMOTE_ADDR"], 0)}

    def get_extra_info(self, name: str, default: object = None) -> object:
        return self._details.get(name, default)


def aiohttp_replay(app: Any, resource: Any) -> Replay:
    from aiohttp import test_utils, web

    async def replay(environ: Environ) -> int | None:
        headers = [(name.decode(), value.decode()) for name, value in environ["asgi.scope"]["headers"]]
        # The path of a sub-application gets its prefix after `attach`.
        url = f"{resource.canonical}?{environ['QUERY_STRING']}"
        request = test_utils.make_mocked_request("GET", url, headers, app=app, transport=Transport(environ))
        responses: list[web.StreamResponse] = []

        async def handle() -> None:
            try:
                responses.append(await app._handle(request.clone(scheme=environ["wsgi.url_scheme"])))
            except web.HTTPException as refusal:
                responses.append(refusal)

        if (arrived := await arrival_of(handle())) is None:
            return responses[0].status
        environ["aiohttp.request"] = arrived
        return None

    return replay
