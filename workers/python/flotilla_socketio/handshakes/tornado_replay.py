"""Passes the copy of a request through the routers of Tornado, and through the application's handler."""

import asyncio
import contextlib
import gc
import re
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

from tornado import httpserver, httputil, routing, web  # type: ignore[import-not-found]

from flotilla_worker import ConfigurationError

from ..patching import wrap
from ..process import process, wrappers
from ..settings import SKIP_ADVICE
from .environ import NodeRequest, Response, as_latin1
from .replay import FAILURE, MAX_BODY_BYTES, PathReplay, Replay, RequestCopy, current_copy, handling

# These methods need a WebSocket, and the clients have theirs with the nodes.
WEBSOCKET_METHODS = ("open", "on_message")
CANNOT_RUN = f"%s does not run for clients of the cluster. Check them in `prepare` or in `connect`. {SKIP_ADVICE}"


class Connection:
    """Stands for the connection of a request, and records the response."""

    def __init__(self, request: NodeRequest, host_matchers: list[Any]) -> None:
        self.host_matchers = host_matchers
        self.context = SimpleNamespace(remote_ip=request.address, protocol=request.scheme)
        self.head = FAILURE
        self.body = bytearray()
        self.finished = asyncio.Event()
        self.handler_task: asyncio.Task[Any] | None = None

    def set_close_callback(self, _callback: object) -> None:
        pass

    def write_headers(self, start_line: Any, headers: Any, chunk: bytes | None = None) -> asyncio.Future[None]:
        self.head = Response(start_line.code, [*headers.get_all()])
        return self.write(chunk)

    def write(self, chunk: bytes | None) -> asyncio.Future[None]:
        if chunk and len(self.body) <= MAX_BODY_BYTES:
            self.body.extend(chunk)
        written = asyncio.Future[None]()
        written.set_result(None)
        return written

    def finish(self) -> None:
        self.finished.set()


class Upgrade:
    """Stands for the protocol of a WebSocket, which would need a stream. The handler's own checks have passed."""

    def __init__(self, copy: RequestCopy) -> None:
        self._copy = copy

    async def accept_connection(self, handler: Any) -> None:
        handler.ws_connection = None
        # Tornado accepts a WebSocket before it calls the engine, so only the handler's own headers are sent.
        self._copy.diverts_response = True
        await self._copy.bridge.server.handle_request(handler)
        handler.set_status(101)
        handler.finish()


def with_upgrade(get_protocol: Callable[..., Any]) -> Callable[..., Any]:
    return lambda handler: Upgrade(copy) if (copy := current_copy.get()) else get_protocol(handler)


def with_noted_task(execute: Callable[..., Any]) -> Callable[..., Any]:
    """Tornado runs each handler in a task of its own, which must be cancelled at the deadline of a copy."""

    async def run(handler: Any, /, *args: object, **options: object) -> None:
        handler.request.connection.handler_task = asyncio.current_task()
        # Tornado would log the cancellation as an error.
        with contextlib.suppress(asyncio.CancelledError):
            await execute(handler, *args, **options)

    def start(handler: Any, /, *args: object, **options: object) -> Any:
        return (run if isinstance(handler.request.connection, Connection) else execute)(handler, *args, **options)

    return start


def with_any_host(match: Callable[..., Any]) -> Callable[..., Any]:
    """Clients can reach the nodes under another host name than that of the route, which is a regular expression."""

    def match_copy(matcher: Any, request: Any) -> Any:
        matchers = request.connection.host_matchers if isinstance(request.connection, Connection) else []
        if matcher in matchers and all(match(each, request) is None for each in matchers):
            return {}
        return match(matcher, request)

    return match_copy


wrap("tornado.routing", "HostMatches.match", with_any_host)
wrap("tornado.web", "RequestHandler._execute", with_noted_task)
wrap("tornado.websocket", "WebSocketHandler.get_websocket_protocol", with_upgrade)


class TornadoReplay(PathReplay):
    def __init__(self, web_server: Any, path: str | None, server: Any) -> None:
        super().__init__(server.bridge, path)
        self._web_server = web_server
        self._host_matchers = host_matchers(web_server.request_callback, server)

    async def run(self, copy: RequestCopy, path: str) -> Response:
        request = copy.request
        connection = Connection(request, self._host_matchers)
        headers = httputil.HTTPHeaders()
        for name, value in request.headers.items():
            headers.add(name, as_latin1(value))
        if self._web_server.xheaders:
            trusted = self._web_server.trusted_downstream
            connection.context = httpserver._HTTPRequestContext(
                SimpleNamespace(socket=None), None, connection.context.protocol, trusted
            )
            connection.context.remote_ip = request.address
        with handling(copy):
            delegate = self._web_server.start_request(connection, connection)
            start_line = httputil.RequestStartLine(request.method, f"{path}?{request.query}", "HTTP/1.1")
            try:
                if (prepared := delegate.headers_received(start_line, headers)) is not None:
                    await prepared
                delegate.finish()
                await connection.finished.wait()
            except asyncio.CancelledError:
                if connection.handler_task:
                    connection.handler_task.cancel()
                raise
        if connection.head.status == 101 and not copy.environ:
            return copy.diverted
        return connection.head._replace(body=bytes(connection.body))


def is_own(handler_class: type, method: str) -> bool:
    """Whether the application has written the method."""
    owner = next((base for base in handler_class.__mro__ if method in vars(base)), web.RequestHandler)
    return owner.__module__.partition(".")[0] not in ("tornado", "engineio")


def is_handler_of(item: object, server: Any) -> bool:
    return type(item) is type and issubclass(item, web.RequestHandler) and wrappers.serves(item, server)


def literal_path(rule: Any) -> str | None:
    """The literal beginning of the rule's pattern."""
    pattern = getattr(getattr(rule.matcher, "regex", None), "pattern", "").replace(r"\.", ".")
    literal = re.match(r"\^?(/[\w./-]*?)/?(\.[*+]|[?$(]|$)", pattern)
    return f"{literal[1].rstrip('/')}/" if literal else None


def routes_of(router: Any, server: Any, host_matcher: Any = None) -> Iterator[tuple[Any, type]]:
    """Yields each handler of `server` after the matcher that binds it to a host, or after `None`."""
    if isinstance(router, web.Application):
        router = router.default_router
    for rule in router.rules if isinstance(router, routing.RuleRouter) else ():
        matcher = rule.matcher if isinstance(rule.matcher, routing.HostMatches) else host_matcher
        if is_handler_of(rule.target, server):
            yield matcher, rule.target
        else:
            yield from routes_of(rule.target, server, matcher)


def host_matchers(router: Any, server: Any) -> list[Any]:
    """Empty if a route serves any host, or if the host selects between handlers, whose checks may differ."""
    routes = [*routes_of(router, server)]
    matchers = [matcher for matcher, _ in routes]
    return matchers if all(matchers) and len({handler for _, handler in routes}) == 1 else []


def web_servers() -> list[Any]:
    return [item for item in gc.get_objects() if issubclass(type(item), httpserver.HTTPServer)]


def tornado_paths(server: Any) -> list[str]:
    parts = (item for web_server in web_servers() for _, item in wrappers.walk(web_server.request_callback))
    rules = (item for item in parts if issubclass(type(item), routing.Rule) and is_handler_of(item.target, server))
    return [literal_path(rule) or "/" for rule in rules]


def tornado_replay(server: Any) -> Replay | None:
    for web_server in web_servers():
        parts = [item for _, item in wrappers.walk(web_server.request_callback)]
        if not (handlers := [item for item in parts if is_handler_of(item, server)]):
            continue
        # The search also finds the base classes.
        handler = max(handlers, key=lambda kind: len(kind.__mro__))
        for method in WEBSOCKET_METHODS:
            if is_own(handler, method):
                process.fail(ConfigurationError(CANNOT_RUN % f"{handler.__name__}.{method}"))
        rules = (item for item in parts if issubclass(type(item), routing.Rule) and item.target is handler)
        return TornadoReplay(web_server, next(map(literal_path, rules), None), server)
    return None
