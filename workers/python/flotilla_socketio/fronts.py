"""Stands in front of the application, for ASGI, aiohttp and WSGI.

A front answers the check for load balancers, and passes the requests of a standby on to the active worker.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator, Iterator
from typing import Any
from urllib.parse import quote

from . import middleware
from .blocking_socket import open_stream
from .environ import Environ
from .http1 import Head, Request, ResponseReader
from .proxy import body_length
from .standby import Address, Destination, Outcome, Standby

Message = dict[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
# The head of a response, and then the parts of its body. `None` in place of the head: the application must answer.
Answer = Head | bytes | None

DIAL_TIMEOUT = 5
PART_BYTES = 2**16
# The characters that a path keeps when it is percent-encoded again.
PATH_CHARACTERS = "/:@!$&'()*+,;="


def plain(status: int, text: str) -> tuple[Head, bytes]:
    headers = [("content-type", "text/plain"), ("content-length", str(len(text))), ("cache-control", "no-store")]
    return Head(status, "OK" if status == 200 else "Service Unavailable", headers), text.encode()


NO_ACTIVE_WORKER = plain(503, "no active worker can take this request")


def check_path(own_path: str) -> str:
    """Never a path that the application could have."""
    return "/socket.io/active" if own_path == "/" else f"{own_path}active"


def is_for_front(standby: Standby, path: str, own_path: str) -> bool:
    """`own_path` is that of Socket.IO. It ends with a slash, and is only a slash if it is unknown."""
    if path == check_path(own_path):
        return True
    return not standby.answers_itself and (own_path == "/" or not f"{path}/".startswith(own_path))


def own_answer(standby: Standby, request: Request, path: str, own_path: str) -> tuple[Answer, ...]:
    """Returns nothing for a request that belongs to the active worker."""
    if path == check_path(own_path):
        return plain(200, "active") if standby.is_active else plain(503, "not active")
    is_socketio = own_path == "/" and "EIO=" in request.target
    return (None,) if is_socketio or standby.is_local(request.method, path, request.headers) else ()


def without_passing(request: Request, destination: Destination) -> tuple[Answer, ...]:
    if destination is Outcome.HERE:
        return (None,)
    is_websocket = request.header("upgrade").lower() == "websocket"
    return NO_ACTIVE_WORKER if destination is Outcome.NOBODY or is_websocket else ()


async def answer_async(
    standby: Standby, request: Request, path: str, own_path: str, body: AsyncIterator[bytes]
) -> AsyncGenerator[Answer, None]:
    if not (answers := own_answer(standby, request, path, own_path)):
        with standby.passing_on():
            for step in standby.find(request.hops):
                if isinstance(step, float):
                    await asyncio.sleep(step)
                elif not (answers := without_passing(request, step)) and isinstance(step, Address):
                    async with contextlib.aclosing(pass_async(standby, step, request, body)) as parts:
                        async for part in parts:
                            yield part
    for answer in answers:
        yield answer


async def pass_async(
    standby: Standby, active: Address, request: Request, body: AsyncIterator[bytes]
) -> AsyncGenerator[Answer, None]:
    try:
        dialling = asyncio.open_connection(active.host, active.port, ssl=active.is_secure or None)
        reader, writer = await asyncio.wait_for(dialling, DIAL_TIMEOUT)
    except OSError as error:
        standby.warn_unreachable(f"{active}: {error!r}")
        for answer in NO_ACTIVE_WORKER:
            yield answer
        return

    async def upload() -> None:
        # The active worker can answer and close before it has read the body.
        with contextlib.suppress(OSError):
            writer.write(request.head())
            async for part in body:
                writer.write(request.frame(part) if part else b"")
                await writer.drain()
            writer.write(request.frame(b""))

    def end_upload(task: asyncio.Task[None]) -> None:
        # A body that breaks off must not leave the active worker waiting.
        if not task.cancelled() and task.exception():
            writer.close()

    uploading, response = asyncio.create_task(upload()), ResponseReader(request.method)
    uploading.add_done_callback(end_upload)
    try:
        while not response.is_done:
            had_head, part = response.head, response.feed(await reader.read(PART_BYTES))
            if response.head and not had_head:
                yield response.head
            if part:
                yield part
    finally:
        uploading.cancel()
        writer.close()


class ClientLeftError(Exception):
    pass


async def serve_asgi(standby: Standby, own_path: str, scope: Message, receive: Receive, send: Send) -> bool:
    """Returns false if the application must answer."""
    if scope["type"] == "lifespan" or middleware.arrivals.get() is not None:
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
        self._own_path = middleware.find_path(app, server) or "/"

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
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
        request = Request(incoming.method, incoming.raw_path, headers, incoming.remote or "", incoming.scheme)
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
    if not is_for_front(standby, path, own_path):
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
        with standby.passing_on():
            for step in standby.find(request.hops):
                if isinstance(step, float):
                    eio.sleep(step)
                elif not (answers := without_passing(request, step)) and isinstance(step, Address):
                    yield from pass_blocking(eio, standby, step, request, body)
    yield from answers


def pass_blocking(
    eio: Any, standby: Standby, active: Address, request: Request, body: Iterator[bytes]
) -> Iterator[Answer]:
    try:
        stream = open_stream(eio.async_mode, *active, DIAL_TIMEOUT)
    except OSError as error:
        standby.warn_unreachable(f"{active}: {error!r}")
        yield from NO_ACTIVE_WORKER
        return
    with stream.socket:
        stream.socket.sendall(request.head())
        for part in body:
            try:
                stream.socket.sendall(request.frame(part))
            except OSError:
                break  # The active worker can answer and close before it has read the body.
        else:
            with contextlib.suppress(OSError):
                stream.socket.sendall(request.frame(b""))
        response = ResponseReader(request.method)
        while not response.is_done:
            had_head, part = response.head, response.feed(stream.read())
            if response.head and not had_head:
                yield response.head
            if part:
                yield part
