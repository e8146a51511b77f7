"""Stands in front of the application, for ASGI, aiohttp and WSGI.

A front answers the check for load balancers, and passes the requests of a standby on to the active worker.
"""

import asyncio
import contextlib
import functools
import logging
import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator, Iterator
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

import h11

from flotilla_worker.settings import log

from ..process.client_connections import keep_uvicorn_socket
from ..standby.exchange import PART_BYTES, BrokenResponseError, Exchange, Head, Request
from ..standby.standby import Outcome, Standby
from .asgi_replay import find_path
from .environ import Environ
from .proxy import body_length
from .replay import current_copy

Message = dict[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
# The head of a response, and then the parts of its body. `None` in place of the head: the application must answer.
Answer = Head | bytes | None

# Marks a scope or an environ that a front has given to the application. An inner front must not pass that request on,
# because middleware has run for it.
IS_LOCAL = "flotilla.is_local"
# The characters that a path keeps when it is percent-encoded again.
PATH_CHARACTERS = "/:@!$&'()*+,;="
ACCESS_LOGS = ("uvicorn.access", "gunicorn.access", "aiohttp.access", "werkzeug")


def plain(status: int, text: str) -> tuple[Head, bytes]:
    headers = [("content-type", "text/plain"), ("content-length", str(len(text))), ("cache-control", "no-store")]
    return Head(status, HTTPStatus(status).phrase, headers), text.encode()


def answers_for(outcome: Outcome, request: Request) -> tuple[Answer, ...]:
    if outcome is Outcome.HERE:
        return (None,)
    # A balancer can retry this status without repeating a request that has got 503 from the application.
    status = 425 if request.header("flotilla-refuse-with") == "425" else 503
    return plain(status, "no active worker can take this request")


def unanswered(error: Exception) -> tuple[Answer, ...]:
    """The request may have had its effect, so it must not run again. A 503 would deny that effect."""
    log.warning("the connection to the active worker broke before its response: %r", error)
    return plain(500, "the active worker has not responded")


def check_path(own_path: str) -> str:
    """Never a path that the application could have."""
    return "/socket.io/active" if own_path == "/" else f"{own_path}active"


@functools.cache
def hide_checks(path: str) -> None:
    """Each load balancer checks once a second, which would fill the web server's access log."""
    # Later quoted parts of a line are headers. Werkzeug colours the request.
    pattern = re.compile(rf'[^"]*"(\x1b\[\d+m)*GET {re.escape(path)} HTTP/')

    def is_shown(record: logging.LogRecord) -> bool:
        try:
            return not pattern.match(record.getMessage())
        except (TypeError, ValueError, KeyError):
            # The log's handler reports a wrong format. An exception in a filter would fail the request.
            return True

    for name in ACCESS_LOGS:
        logging.getLogger(name).addFilter(is_shown)


def is_for_front(standby: Standby, path: str, own_path: str) -> bool:
    """`own_path` is that of Socket.IO. It ends with a slash, and is only a slash if it is unknown."""
    if path == check_path(own_path):
        return True
    return not standby.answers_itself and (own_path == "/" or not f"{path}/".startswith(own_path))


def own_answer(standby: Standby, request: Request, path: str, own_path: str) -> tuple[Answer, ...]:
    """Returns nothing for a request that belongs to the active worker."""
    if path == check_path(own_path):
        hide_checks(path)
        return plain(200, "active") if standby.is_active else plain(503, "not active")
    is_socketio = own_path == "/" and "EIO=" in request.target
    if is_socketio or standby.is_local(request.method, path, request.headers):
        return (None,)
    try:
        request.forwarded()
    except h11.LocalProtocolError:
        return plain(400, "the method or a header of this request is malformed")
    return ()


def tls_probe(request: Request, own_path: str) -> bytes:
    """See `ActivePort`."""
    if request.scheme != "https":
        return b""
    return Exchange(Request("GET", quote(check_path(own_path)), [("host", request.header("host"))], "", "https")).head


async def answer_async(
    standby: Standby, request: Request, path: str, own_path: str, body: AsyncIterator[bytes]
) -> AsyncGenerator[Answer, None]:
    if not (answers := own_answer(standby, request, path, own_path)):
        failures: list[OSError] = []
        with standby.passing_on():
            for step in standby.route(request.hops, request.is_websocket, failures):
                if isinstance(step, float):
                    await asyncio.sleep(step)
                elif isinstance(step, Outcome):
                    answers = answers_for(step, request)
                else:
                    try:
                        streams = await step.connect_async(tls_probe(request, own_path))
                    except OSError as error:
                        failures.append(error)
                        continue
                    async with contextlib.aclosing(Exchange(request).run_async(*streams, body)) as parts:
                        try:
                            head = await anext(parts)
                        except (OSError, BrokenResponseError) as error:
                            answers = unanswered(error)
                            break
                        yield head
                        async for part in parts:
                            yield part
                    return
    for answer in answers:
        yield answer


class ClientLeftError(Exception):
    pass


async def serve_asgi(standby: Standby, own_path: str, scope: Message, receive: Receive, send: Send) -> bool:
    """Returns false if the application must answer."""
    if scope["type"] == "lifespan" or IS_LOCAL in scope or current_copy.get() is not None:
        return False
    if not is_for_front(standby, scope["path"], own_path):
        return False
    target = (scope.get("raw_path") or quote(scope["path"], PATH_CHARACTERS).encode()).partition(b"?")[0]
    request = Request(
        scope.get("method", "GET"),
        b"?".join(filter(None, [target, scope["query_string"]])).decode("latin-1"),
        [(name.decode("latin-1"), value.decode("latin-1")) for name, value in scope["headers"]],
        (scope.get("client") or [""])[0],
        scope.get("scheme", "http"),
    )
    if scope["type"] == "websocket":
        request.headers.append(("upgrade", "websocket"))
    elif scope.get("http_version", "1.1") not in ("1.0", "1.1") and not request.header("content-length"):
        request.headers.append(("transfer-encoding", "chunked"))
    has_body = asyncio.Event()

    async def body() -> AsyncIterator[bytes]:
        while not has_body.is_set():
            if (message := await receive())["type"] != "http.request":
                raise ClientLeftError
            yield message.get("body", b"")
            if not message.get("more_body"):
                has_body.set()

    async def relay() -> bool:
        async with contextlib.aclosing(answer_async(standby, request, scope["path"], own_path, body())) as answers:
            async for answer in answers:
                if answer is None:
                    scope[IS_LOCAL] = True
                    return False
                if scope["type"] == "websocket":
                    await send({"type": "websocket.close"})
                    return True
                if isinstance(answer, Head):
                    headers = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in answer.headers]
                    await send({"type": "http.response.start", "status": answer.status, "headers": headers})
                else:
                    await send({"type": "http.response.body", "body": answer, "more_body": True})
        await send({"type": "http.response.body", "body": b""})
        return True

    async def notice_leaving() -> None:
        """`send` does not tell that the client of an endless response has gone."""
        await has_body.wait()
        await receive()

    relaying, leaving = asyncio.create_task(relay()), asyncio.create_task(notice_leaving())
    try:
        await asyncio.wait([relaying, leaving], return_when=asyncio.FIRST_COMPLETED)
        return relaying.result() if relaying.done() else True
    finally:
        relaying.cancel()
        leaving.cancel()


class ASGIFront:
    """Wraps the outermost application of a web server. An `ASGIApp` that is mounted sees only its own requests."""

    def __init__(self, app: Any, server: Any) -> None:
        self.app = app
        self._standby: Standby = server.bridge.standby
        self._own_path = find_path(app, server) or "/"

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        if b"EIO=" in scope.get("query_string", b""):
            keep_uvicorn_socket(receive)
        if not await serve_asgi(self._standby, scope.get("root_path", "") + self._own_path, scope, receive, send):
            await self.app(scope, receive, send)


def aiohttp_front(standby: Standby, resource: Any) -> Any:
    """`resource` is the route of Socket.IO."""
    from aiohttp import web

    @web.middleware
    async def front(incoming: web.Request, handler: Callable[[web.Request], Awaitable[Any]]) -> Any:
        if not is_for_front(standby, incoming.path, resource.canonical):
            return await handler(incoming)
        headers = [(name.decode("latin-1").lower(), value.decode("latin-1")) for name, value in incoming.raw_headers]
        if incoming.headers.get("content-encoding", "").lower() in ("gzip", "deflate", "br", "zstd"):
            # aiohttp has decompressed the body.
            headers = [pair for pair in headers if pair[0] != "content-encoding"] + [("transfer-encoding", "chunked")]
        target = incoming.raw_path.encode(errors="surrogateescape").decode("latin-1")
        request = Request(incoming.method, target, headers, incoming.remote or "", incoming.scheme)
        answers = answer_async(standby, request, incoming.path, resource.canonical, incoming.content.iter_any())
        async with contextlib.aclosing(answers):
            if isinstance(head := await anext(answers), Head):
                response = web.StreamResponse(status=head.status, reason=head.reason, headers=head.headers)
                await response.prepare(incoming)
                async for part in answers:
                    assert isinstance(part, bytes)
                    await response.write(part)
                return response
        return await handler(incoming)

    return front


def serve_wsgi(server: Any, own_path: str, environ: Environ, start_response: Callable[..., object]) -> Any:
    """Returns `None` if the application must answer."""
    standby, path = server.bridge.standby, environ.get("PATH_INFO") or ""
    if IS_LOCAL in environ or not is_for_front(standby, path, own_path):
        return None
    headers = [(key[5:].lower().replace("_", "-"), value) for key, value in environ.items() if key.startswith("HTTP_")]
    for name, key in (("content-type", "CONTENT_TYPE"), ("content-length", "CONTENT_LENGTH")):
        if environ.get(key) and f"HTTP_{key}" not in environ:
            headers.append((name, environ[key]))
    encoded = quote(environ.get("SCRIPT_NAME", "") + path, PATH_CHARACTERS, "latin-1")
    target = environ.get("RAW_URI") or "?".join(filter(None, [encoded, environ.get("QUERY_STRING")]))
    peer = environ.get("REMOTE_ADDR", "")
    request = Request(environ["REQUEST_METHOD"], target, headers, peer, environ["wsgi.url_scheme"])
    answers = answer_blocking(server.eio, standby, request, path, own_path, wsgi_body(environ, request.is_chunked))
    if not isinstance(head := next(answers), Head):
        environ[IS_LOCAL] = True
        return None
    start_response(f"{head.status} {head.reason}", head.headers)
    return answers


def wsgi_body(environ: Environ, is_chunked: bool) -> Iterator[bytes]:
    remaining = body_length(environ)
    while is_chunked or remaining > 0:
        if not (part := environ["wsgi.input"].read(PART_BYTES if is_chunked else min(remaining, PART_BYTES))):
            break
        remaining -= len(part)
        yield part
    if remaining > 0:
        raise ClientLeftError


def answer_blocking(
    eio: Any, standby: Standby, request: Request, path: str, own_path: str, body: Iterator[bytes]
) -> Generator[Answer, None, None]:
    if not (answers := own_answer(standby, request, path, own_path)):
        failures: list[OSError] = []
        with standby.passing_on():
            for step in standby.route(request.hops, request.is_websocket, failures):
                if isinstance(step, float):
                    eio.sleep(step)
                elif isinstance(step, Outcome):
                    answers = answers_for(step, request)
                else:
                    try:
                        stream = step.connect_blocking(eio.async_mode, tls_probe(request, own_path))
                    except OSError as error:
                        failures.append(error)
                        continue
                    with contextlib.closing(Exchange(request).run_blocking(stream, body)) as parts:
                        try:
                            head = next(parts)
                        except (OSError, BrokenResponseError) as error:
                            answers = unanswered(error)
                            break
                        yield head
                        yield from parts
                    return
    yield from answers
