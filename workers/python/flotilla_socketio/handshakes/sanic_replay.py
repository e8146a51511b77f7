"""Passes the copy of a request through the middleware and the signals of a Sanic application."""

from typing import Any

from sanic import Sanic  # type: ignore[import-not-found]
from sanic.compat import Header  # type: ignore[import-not-found]
from sanic.http import Stage  # type: ignore[import-not-found]
from sanic.models.server_types import ConnInfo  # type: ignore[import-not-found]

from ..process import wrappers
from .environ import NodeRequest, Response
from .replay import FAILURE, MAX_BODY_BYTES, PathReplay, Replay, RequestCopy, handling


class Connection:
    """Stands for the transport and the stream of a request, and records the response."""

    request_body = None
    stage = Stage.HANDLER

    def __init__(self, request: NodeRequest) -> None:
        self.response: Any = None
        self.body = bytearray()
        self._peername = (request.address, request.port)

    def get_extra_info(self, name: str, default: object = None) -> object:
        return self._peername if name == "peername" else default

    def respond(self, response: Any) -> Any:
        self.response = response
        response.stream = self
        return response

    async def send(self, data: bytes, end_stream: bool) -> None:
        if len(self.body) <= MAX_BODY_BYTES:
            self.body.extend(data)


class SanicReplay(PathReplay):
    def __init__(self, app: Any, route: Any, server: Any) -> None:
        super().__init__(server.bridge, literal_path(route))
        self._app = app
        self._hosts = route.extra.hosts or [None]

    async def run(self, copy: RequestCopy, path: str) -> Response:
        app = self._app
        connection = Connection(copy.request)
        target = f"{path}?{copy.request.query}".encode()
        request = app.request_class(target, Header(copy.request.headers), "1.1", copy.request.method, connection, app)
        # Clients can reach the nodes under another host name than that of the route.
        if all(self._hosts) and request.headers.get("host") not in self._hosts:
            request.headers["host"] = self._hosts[0]
        request.stream = connection
        request.conn_info = ConnInfo(connection)
        request.conn_info.ssl = copy.request.is_secure
        with handling(copy):
            type(request)._current.set(request)
            await app.dispatch(
                "http.lifecycle.request", inline=True, fail_not_found=False, context={"request": request}
            )
            await app.handle_request(request)
        if not (response := connection.response):
            return FAILURE
        headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in response.processed_headers]
        body = bytes(connection.body or response.body or b"")
        return copy.without_websocket_headers(Response(response.status, headers, body))


def literal_path(route: Any) -> str | None:
    return None if "<" in route.path else f"/{route.path.strip('/')}/"


def routes_of(server: Any) -> list[tuple[Any, Any]]:
    routes = ((app, route) for app in Sanic._app_registry.values() for route in app.router.routes)
    return [(app, route) for app, route in routes if wrappers.serves(route.handler, server)]


def sanic_paths(server: Any) -> list[str]:
    return [literal_path(route) or "/" for _, route in routes_of(server)]


def sanic_replay(server: Any) -> Replay | None:
    return next((SanicReplay(app, route, server) for app, route in routes_of(server)), None)
