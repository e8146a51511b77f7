"""Passes the copy of a request that a node has received through the application, and gives its response.

Middleware may refuse the request or add headers to the response. Handlers expect what it adds, such as `scope["user"]`.
"""

import abc
import contextvars
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

from ..settings import SKIP_ADVICE
from .engine import Engine
from .environ import Environ, Headers, NodeRequest, Response, environ_of

# A node takes no larger body.
MAX_BODY_BYTES = 2**16
FAILURE = Response(500, [("content-type", "text/plain; charset=utf-8")], b"Internal Server Error")
# The usual statuses of a request that has gone to another route than that of Socket.IO.
OTHER_ROUTE = (200, 404, 405)
GUESSED_PATH = (
    "the application has refused a handshake at %s with status %d. If it serves Socket.IO at another path, set "
    f"engine.path of the nodes to that path. {SKIP_ADVICE}"
)
# The key of `environ` for the context variables with which a handshake has passed the HTTP middleware.
AFTER_MIDDLEWARE = "flotilla.context"


class RequestCopy:
    """One request on its way through the application. The server's `handle_request` ends that way with `answer`."""

    def __init__(self, bridge: Any, request: NodeRequest) -> None:
        self.request = request
        self.bridge = bridge
        # Set when the copy has passed the middleware.
        self.engine: Engine | None = None
        # Set when it has passed the checks of the engine, too.
        self.environ: Environ | None = None
        # For asyncio: responds to an admitted WebSocket as the web server's driver would.
        self.accept_websocket: Callable[[Environ], Awaitable[object]] | None = None
        # For asyncio: if true, the engine leaves its response in `diverted`, and does not write it.
        self.diverts_response = False
        self.diverted = FAILURE

    def _arrive(self, environ: Environ) -> Engine:
        self.engine = Engine(self.bridge.server.eio, environ, self.request.is_origin_allowed)
        if self.bridge.allows_eio3 or self.request.is_stored:
            self.engine.allow_any_revision()
        if self.request.is_stored:
            self.engine.allow_any_transport()
        return self.engine

    def answer(self, environ: Environ, start_response: Callable[..., object]) -> Any:
        engine = self._arrive(environ)

        def connect(*_args: object) -> dict[str, Any]:
            self.environ = dict(environ)
            return engine.open_response(self.request.id)

        return engine.handle(connect, start_response)

    async def answer_async(self, environ: Environ, *args: object) -> Any:
        if self.request.is_secure:
            environ["wsgi.url_scheme"] = "https"
        engine = self._arrive(environ)
        if self.diverts_response:
            engine.divert_response(self._divert)

        async def connect(_environ: Environ, transport: str, *_jsonp_index: object) -> object:
            self.environ = with_context(environ)
            if transport == "websocket" and self.accept_websocket:
                return await self.accept_websocket(environ)
            return engine.open_response(self.request.id)

        return await engine.handle(connect, *args)

    def _divert(self, status: str, headers: Headers, body: bytes, _environ: Environ) -> None:
        self.diverted = Response(int(status[:3]), headers, body)

    def is_admitted_by(self, response: Response) -> bool:
        """Middleware can still refuse the request when the response passes it."""
        return self.environ is not None and response.status < 300

    def without_websocket_headers(self, response: Response) -> Response:
        """For a driver that writes the response to an upgrade itself, past all middleware."""
        return Response(101, []) if self.request.is_websocket and self.is_admitted_by(response) else response


Replay = Callable[[RequestCopy], Awaitable[Response]]
# For asyncio: set while the application handles a copy.
current_copy = contextvars.ContextVar[RequestCopy | None]("flotilla_copy", default=None)


@contextmanager
def handling(copy: RequestCopy) -> Iterator[None]:
    token = current_copy.set(copy)
    try:
        yield
    finally:
        current_copy.reset(token)


def with_context(environ: Environ) -> Environ:
    """Called behind the middleware, which resets its context variables when the response passes it."""
    context = contextvars.copy_context()
    context.run(current_copy.set, None)
    return environ | {AFTER_MIDDLEWARE: context}


async def replay_in_engine(copy: RequestCopy, is_asyncio: bool) -> Response:
    """For a server that no application serves, and for a request that must not pass the middleware."""
    environ = environ_of(copy.request, is_asyncio)
    if is_asyncio:
        copy.diverts_response = True
        await copy.answer_async(environ)
        return copy.without_websocket_headers(copy.diverted)
    heads: list[tuple[str, Headers]] = []
    body = b"".join(copy.answer(environ, lambda status, headers: heads.append((status, headers))))
    status, headers = heads[0]
    return copy.without_websocket_headers(Response(int(status[:3]), headers, body))


class PathReplay(abc.ABC):
    """Tries the path that the application's objects show, and then the nodes' `engine.path`, until one has arrived.

    It never takes the path of the request: a client must not be able to choose one that skips the middleware.
    """

    def __init__(self, bridge: Any, path: str | None) -> None:
        self.bridge = bridge
        self._path = path
        self._is_confirmed = False

    @abc.abstractmethod
    async def run(self, copy: RequestCopy, path: str) -> Response:
        """Like a `Replay`, at this path."""

    async def __call__(self, copy: RequestCopy) -> Response:
        paths = [self._path] if self._is_confirmed else [self._path, self.bridge.node_path]
        responses: dict[str, Response] = {}
        for path in dict.fromkeys(filter(None, paths)):
            response = responses[path] = await self.run(copy, path)
            if copy.engine:
                self._path = path
                self._is_confirmed = True
            # Middleware for CORS answers a preflight itself.
            is_preflight_answered = copy.request.method == "OPTIONS" and response.status < 300
            if copy.engine or is_preflight_answered or response.status not in OTHER_ROUTE:
                return response
        # Middleware can also refuse with such a status, so the client must not pass.
        path, response = next(iter(responses.items()))
        if not self._is_confirmed and copy.request.method == "GET":
            self.bridge.warn_once("guessed path", GUESSED_PATH % (path, response.status))
        return response
