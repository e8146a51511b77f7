"""Passes a client's handshake through the routers of Tornado, and through the application's subclass of the handler."""

import asyncio
import gc
import re
from types import SimpleNamespace
from typing import Any

from tornado import httpserver, httputil, routing, web  # type: ignore[import-not-found]

from flotilla_worker import ConfigurationError

from . import process, wrappers
from .environ import Environ, header_pairs
from .middleware import NO_COOKIES, PathReplay, Replay, arrival_of
from .settings import SKIP_ADVICE

# These methods need a WebSocket, and the clients have theirs with the nodes.
WEBSOCKET_METHODS = ("open", "on_message")
CANNOT_RUN = f"%s does not run for clients of the cluster. Check them in `prepare` or in `connect`. {SKIP_ADVICE}"


class Connection:
    """Stands for the connection of a request, and discards the response."""

    def __init__(self, environ: Environ) -> None:
        self.context = SimpleNamespace(remote_ip=environ["REMOTE_ADDR"], protocol=environ["wsgi.url_scheme"])
        self.status = 500
        self.sets_cookie = False
        self.finished = asyncio.Event()

    def set_close_callback(self, _callback: object) -> None:
        pass

    def write_headers(self, start_line: Any, headers: Any, chunk: bytes | None = None) -> asyncio.Future[None]:
        self.status = start_line.code
        self.sets_cookie = "Set-Cookie" in headers
        return self.write(chunk)

    def write(self, _chunk: bytes | None) -> asyncio.Future[None]:
        written = asyncio.Future[None]()
        written.set_result(None)
        return written

    def finish(self) -> None:
        self.finished.set()


class TornadoReplay(PathReplay):
    def __init__(self, web_server: Any, path: str | None, server: Any) -> None:
        super().__init__(server.bridge, path)
        self._web_server = web_server

    async def run(self, environ: Environ, path: str) -> int | None:
        connection, headers = Connection(environ), httputil.HTTPHeaders()
        # The copy is a request for polling, because an upgrade would need a stream.
        for name, value in header_pairs(environ):
            if name != "upgrade":
                headers.add(name, value.encode().decode("latin-1"))
        if self._web_server.xheaders:
            trusted = self._web_server.trusted_downstream
            connection.context = httpserver._HTTPRequestContext(
                SimpleNamespace(socket=None), None, connection.context.protocol, trusted
            )
            connection.context.remote_ip = environ["REMOTE_ADDR"]

        async def handle() -> None:
            delegate = self._web_server.start_request(connection, connection)
            start_line = httputil.RequestStartLine("GET", f"{path}?{environ['QUERY_STRING']}", "HTTP/1.1")
            if (prepared := delegate.headers_received(start_line, headers)) is not None:
                await prepared
            delegate.finish()
            await connection.finished.wait()

        handler = await arrival_of(handle())
        if handler is None or connection.status >= 300:
            return connection.status
        origin = environ.get("HTTP_ORIGIN") if "HTTP_UPGRADE" in environ else None
        if origin and is_own(type(handler), "check_origin") and not handler.check_origin(origin):
            return 403
        if connection.sets_cookie:
            self.bridge.warn_once("cookies", NO_COOKIES)
        environ["tornado.handler"] = handler
        return None


def is_own(handler_class: type, method: str) -> bool:
    """Whether the application has written the method."""
    owner = next((base for base in handler_class.__mro__ if method in vars(base)), web.RequestHandler)
    return is_from_application(owner)


def is_from_application(kind: type) -> bool:
    return kind.__module__.partition(".")[0] not in ("tornado", "engineio")


def is_handler_of(item: object, server: Any) -> bool:
    return type(item) is type and issubclass(item, web.RequestHandler) and wrappers.serves(item, server)


def literal_path(rule: Any) -> str | None:
    """The literal beginning of the rule's pattern."""
    pattern = getattr(getattr(rule.matcher, "regex", None), "pattern", "").replace(r"\.", ".")
    literal = re.match(r"\^?(/[\w./-]*?)/?(\.[*+]|[?$(]|$)", pattern)
    return f"{literal[1].rstrip('/')}/" if literal else None


def web_servers() -> list[Any]:
    return [item for item in gc.get_objects() if issubclass(type(item), httpserver.HTTPServer)]


def tornado_paths(server: Any) -> list[str]:
    parts = (item for web_server in web_servers() for _, item in wrappers.walk(web_server.request_callback))
    rules = (item for item in parts if issubclass(type(item), routing.Rule) and is_handler_of(item.target, server))
    return [literal_path(rule) or "/" for rule in rules]


def tornado_replay(server: Any) -> Replay | None:
    """Returns `None` if no code of the application runs before Socket.IO's handler."""
    for web_server in web_servers():
        router = web_server.request_callback
        parts = [item for _, item in wrappers.walk(router)]
        if not (handlers := [item for item in parts if is_handler_of(item, server)]):
            continue
        # The search also finds the base classes.
        handler = max(handlers, key=lambda kind: len(kind.__mro__))
        for method in WEBSOCKET_METHODS:
            if is_own(handler, method):
                process.fail(ConfigurationError(CANNOT_RUN % f"{handler.__name__}.{method}"))
        routers = [type(item) for item in parts if issubclass(type(item), routing.Router)]
        hooks = ("start_request", "find_handler", "get_handler_delegate", "get_target_delegate")
        has_own_router = not isinstance(router, routing.Router) or any(is_own(it, m) for it in routers for m in hooks)
        if has_own_router or is_from_application(handler):
            rules = (item for item in parts if issubclass(type(item), routing.Rule) and item.target is handler)
            return TornadoReplay(web_server, next(map(literal_path, rules), None), server)
    return None
