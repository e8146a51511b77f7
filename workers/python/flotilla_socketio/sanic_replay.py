"""Passes a client's handshake through the middleware and the signals of a Sanic application."""

from typing import Any

from sanic import Sanic  # type: ignore[import-not-found]
from sanic.http import Stage  # type: ignore[import-not-found]
from sanic.models.server_types import ConnInfo  # type: ignore[import-not-found]

from . import wrappers
from .environ import Environ, header_pairs
from .middleware import NO_COOKIES, PathReplay, Replay, arrival_of


class Connection:
    """Stands for the transport and the stream of a request, and discards the response."""

    request_body = None
    stage = Stage.HANDLER

    def __init__(self, environ: Environ) -> None:
        self.response: Any = None
        self._peername = environ["asgi.scope"]["client"]

    def get_extra_info(self, name: str, default: object = None) -> object:
        return self._peername if name == "peername" else default

    def respond(self, response: Any) -> Any:
        self.response = response
        response.stream = self
        return response

    async def send(self, _data: bytes, end_stream: bool) -> None:
        pass


class SanicReplay(PathReplay):
    def __init__(self, app: Any, route: Any, server: Any) -> None:
        super().__init__(server.bridge, literal_path(route))
        self._app = app
        self._hosts = route.extra.hosts or [None]

    async def run(self, environ: Environ, path: str) -> int | None:
        app, connection = self._app, Connection(environ)
        target = f"{path}?{environ['QUERY_STRING']}".encode()
        request = app.request_class(target, header_pairs(environ), "1.1", "GET", connection, app)
        # Clients can reach the nodes under another host name than that of the route.
        if all(self._hosts) and request.headers.get("host") not in self._hosts:
            request.headers["host"] = self._hosts[0]
        request.stream = connection
        request.conn_info = ConnInfo(connection)
        request.conn_info.ssl = environ["wsgi.url_scheme"] == "https"

        async def handle() -> None:
            type(request)._current.set(request)
            await app.dispatch(
                "http.lifecycle.request", inline=True, fail_not_found=False, context={"request": request}
            )
            await app.handle_request(request)

        arrived = await arrival_of(handle())
        status: int = connection.response.status if connection.response else 500
        if arrived is None or status >= 300:
            return status
        if "set-cookie" in connection.response.headers:
            self.bridge.warn_once("cookies", NO_COOKIES)
        environ["sanic.request"] = arrived
        return None


def literal_path(route: Any) -> str | None:
    return None if "<" in route.path else f"/{route.path.strip('/')}/"


def routes_of(server: Any) -> list[tuple[Any, Any]]:
    routes = ((app, route) for app in Sanic._app_registry.values() for route in app.router.routes)
    return [(app, route) for app, route in routes if wrappers.serves(route.handler, server)]


def sanic_paths(server: Any) -> list[str]:
    return [literal_path(route) or "/" for _, route in routes_of(server)]


def sanic_replay(server: Any) -> Replay | None:
    return next((SanicReplay(app, route, server) for app, route in routes_of(server)), None)
