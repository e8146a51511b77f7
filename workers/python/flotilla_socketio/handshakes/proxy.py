"""Passes the Socket.IO requests that reach the application's own port on to a node.

Such a request has passed the middleware, and its response will pass it too. So the worker lets the engine check a
handshake here, and keeps it. The node then asks this worker about it, which answers from memory.
"""

import asyncio
import contextlib
import ipaddress
import re
import sys
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote, urlsplit

from websockets.asyncio.client import connect
from websockets.datastructures import Headers as WebSocketHeaders
from websockets.exceptions import InvalidStatus, WebSocketException
from websockets.frames import CloseCode

from flotilla_worker.process.forks import keep_from_children
from flotilla_worker.settings import NODE_WAIT

from ..link.blocking_socket import BlockingWebSocket, Stream, open_stream
from ..settings import log
from ..standby.active_port import Address, address_in
from . import port_proof
from .engine import Engine
from .environ import UNDERSCORE_HEADERS, Environ, Headers, as_latin1
from .kept_requests import KEPT_HEADER
from .replay import with_context

if TYPE_CHECKING:
    from ..calls.bridge import Bridge

# The proxy sets these headers itself.
OWN_HEADERS = ("connection", "keep-alive", "upgrade", "te", "transfer-encoding", "expect", "content-length")
OWN_PREFIX = "flotilla-"
ORIGINAL_PREFIX = f"{OWN_PREFIX}original-"
# What web servers give as the peer of a Unix socket.
UNIX_PEERS = ("localhost", "<local>")
FORWARDING_HEADERS = ("x-forwarded-for", "x-forwarded-proto")
# The engine and the middleware add their own headers to the node's response, so other headers could appear twice.
RESPONSE_HEADERS = (
    "cache-control",
    "content-encoding",
    "content-type",
    "etag",
    "location",
    "retry-after",
    "set-cookie",
    "www-authenticate",
)
CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
# How websockets encodes a header depends on its version.
HEADER_ENCODING = "latin-1" if b" \xe9" in WebSocketHeaders(probe="\xe9").serialize() else "utf-8"
LINK_ERRORS = (OSError, WebSocketException)
# Seconds for which a request waits for a link.
LINK_WAIT = 5
# Seconds for which a worker that stops waits for the end of its WebSockets.
CLOSE_WAIT = 2


class Response(NamedTuple):
    status: str
    headers: Headers
    body: bytes


NO_NODE = Response(
    "503 Service Unavailable", [("Content-Type", "text/plain")], b"no Flotilla node can take this request"
)
TOO_LARGE = Response(
    "413 Content Too Large", [("Content-Type", "text/plain")], b"the body exceeds max_http_buffer_size"
)
UNREACHED = (
    "clients at the application's port get 503, because the node's port %s:%d cannot be reached: %r. "
    "If a proxy or a container changes that port, set FLOTILLA_CLIENT_URL"
)


class ClientPort(NamedTuple):
    """Where a node serves clients. Only the link decides this, never a request."""

    host: str
    port: int
    is_secure: bool
    path: str
    # With this proof, the node takes the last entry of each forwarding header as its peer, and gives handlers these
    # headers as they have arrived here.
    secret: str
    # Names the link on which the node must ask about a kept handshake.
    link: str

    @classmethod
    def of(cls, link_url: str, welcome: dict[str, Any]) -> "ClientPort":
        path = welcome["path"].rstrip("/")
        secret = welcome["proxy_secret"]
        if address := client_url():
            return cls(*address, path, secret, welcome["link"])
        return cls(urlsplit(link_url).hostname or "", welcome["port"], welcome["tls"], path, secret, welcome["link"])

    def target(self, environ: Environ) -> str:
        """The application may serve clients at another path than the nodes."""
        query = environ.get("RAW_URI", "").partition("?")[2] or environ.get("QUERY_STRING", "")
        query = quote(as_sent(query, environ), "%&=+/:,;@", "latin-1", "replace")
        return f"{self.path}/{quote(script_name(environ))}?{query}"

    def websocket_url(self, environ: Environ) -> str:
        """Its host becomes the `Host` header. The connection goes to `host` and `port`."""
        host = quote(environ.get("HTTP_HOST") or "localhost", ":[]")
        return f"{'wss' if self.is_secure else 'ws'}://{host}{self.target(environ)}"

    def headers(self, environ: Environ, token: str | None) -> Headers:
        """`token` is that of a kept handshake. Only that gets the proof, because middleware may let others pass."""
        headers = forwarded_headers(environ, self.secret)
        if environ["REQUEST_METHOD"] != "GET":
            return [*headers, (port_proof.ENGINE_ONLY_HEADER, port_proof.engine_only_mark(self.secret))]
        if not token:
            return headers
        proof = port_proof.proof_for(environ.get("REMOTE_USER"), self.secret)
        return [*headers, (KEPT_HEADER, f"{self.link} {token}"), (port_proof.HEADER, proof)]

    def request(self, environ: Environ, token: str | None, body: bytes) -> bytes:
        """With HTTP/1.0, the node answers without chunks and then closes."""
        headers = [*self.headers(environ, token), ("content-length", str(len(body)))]
        lines = [f"{environ['REQUEST_METHOD']} {self.target(environ)} HTTP/1.0", *map(": ".join, headers), "", ""]
        return "\r\n".join(lines).encode("latin-1", "replace") + body


# The ports whose last dial has failed.
unreached_ports: set[tuple[str, int]] = set()


def client_url() -> Address | None:
    return address_in("FLOTILLA_CLIENT_URL", "http://10.0.0.1:3001")


@contextlib.contextmanager
def dialling(node: ClientPort) -> Iterator[None]:
    """The client gets only a 503, so the log must name the cause."""
    try:
        yield
    except OSError as error:
        if (node.host, node.port) not in unreached_ports:
            unreached_ports.add((node.host, node.port))
            log.warning(UNREACHED, node.host, node.port, error)
        raise
    unreached_ports.discard((node.host, node.port))


def script_name(environ: Environ) -> str:
    """Empty unless the request is for the client's script, which only the nodes serve."""
    file: str = environ["PATH_INFO"].rpartition("/")[2]
    return file if file.endswith((".js", ".map")) else ""


def engine_for(bridge: "Bridge", environ: Environ) -> Engine:
    """Only the node knows whether its setting allows a foreign origin. Such a request is checked when the node asks."""
    engine = Engine(bridge.server.eio, environ, is_origin_allowed=True)
    if bridge.allows_eio3:
        engine.allow_any_revision()
    return engine


def skips_engine(engine: Engine, environ: Environ) -> bool:
    """python-engineio answers preflights, and knows neither the connections nor the script of the nodes."""
    method = environ["REQUEST_METHOD"]
    # The engine checks such a request only when the node asks, and nothing but a GET may be kept until then.
    if engine.relies_on_setting and method != "GET":
        return True
    return method != "OPTIONS" and (engine.has_sid or bool(script_name(environ)))


def passed_headers(response: Response, engine: Engine) -> Headers:
    headers = [(name, value) for name, value in response.headers if name.lower() in RESPONSE_HEADERS]
    if engine.relies_on_setting:
        return headers + [pair for pair in response.headers if pair[0].lower().startswith(("access-control-", "vary"))]
    is_compressed = any(name.lower() == "content-encoding" for name, _ in headers)
    return [*headers, ("Vary", "Accept-Encoding")] if is_compressed else headers


def as_sent(text: str, environ: Environ) -> str:
    """One character for each byte of the request. Of the drivers for asyncio, only Tornado's has that form."""
    return as_latin1(text) if environ.get("wsgi.async") and "tornado.handler" not in environ else text


def forwarded_headers(environ: Environ, secret: str) -> Headers:
    headers = {key[5:].lower().replace("_", "-"): value for key, value in environ.items() if key.startswith("HTTP_")}
    headers |= environ.get(UNDERSCORE_HEADERS, {})
    if environ.get("CONTENT_TYPE"):
        headers["content-type"] = environ["CONTENT_TYPE"]
    headers = {name: value for name, value in headers.items() if is_passed_on(name, value)}
    address, scheme = peer_of(environ)
    headers |= {ORIGINAL_PREFIX + name: headers[name] for name in FORWARDING_HEADERS if name in headers}
    headers["x-forwarded-for"] = ", ".join(filter(None, [headers.get("x-forwarded-for"), ip_address(address)]))
    # A scheme that has come with the request counts only if the node's `engine.trust_proxy` allows it.
    headers.setdefault("x-forwarded-proto", scheme)
    headers["flotilla-proxy"] = secret
    headers[port_proof.SCHEME_HEADER] = scheme
    return [(name, as_sent(value, environ)) for name, value in headers.items()]


def is_passed_on(name: str, value: str) -> bool:
    is_own = name in OWN_HEADERS or name.replace("_", "-").startswith((OWN_PREFIX, "sec-websocket-"))
    return not is_own and not CONTROL_CHARACTER.search(name + value)


def peer_of(environ: Environ) -> tuple[object, str]:
    """The address and the scheme of the connection. The drivers for asyncio fill `environ` from headers instead."""
    if "asgi.scope" in environ:
        scope = environ["asgi.scope"]
        address, scheme = (scope.get("client") or [""])[0], scope.get("scheme")
    elif "aiohttp.request" in environ:
        address, scheme = environ["aiohttp.request"].remote, environ["aiohttp.request"].scheme
    elif "sanic.request" in environ:
        request = environ["sanic.request"]
        address, scheme = request.ip, "https" if request.transport.get_extra_info("sslcontext") else "http"
    elif "tornado.handler" in environ:
        request = environ["tornado.handler"].request
        address, scheme = request.remote_ip, request.protocol
    else:
        address, scheme = environ.get("REMOTE_ADDR"), environ["wsgi.url_scheme"]
    return address, "https" if scheme in ("https", "wss") else "http"


def ip_address(peer: object) -> str:
    """Always valid. Otherwise, a node would take the address of this worker, or one that the client has written."""
    if not peer or peer in UNIX_PEERS:
        return "127.0.0.1"
    try:
        # A link-local address ends with its interface.
        return str(ipaddress.ip_address(str(peer).partition("%")[0]))
    except ValueError:
        return "0.0.0.0"


def websocket_headers(headers: Headers) -> Headers:
    raw = [(name, value.encode("latin-1", "replace")) for name, value in headers if name != "host"]
    return [(name, value.decode(HEADER_ENCODING, "replace")) for name, value in raw]


def parse_response(raw: bytes) -> Response:
    head, is_complete, body = raw.partition(b"\r\n\r\n")
    if not is_complete:
        return NO_NODE
    status, *lines = head.decode("latin-1").split("\r\n")
    headers = [(name, value.strip()) for name, _, value in (line.partition(":") for line in lines)]
    length = next((value for name, value in headers if name.lower() == "content-length"), "")
    # The node has ended in the middle of the body.
    if body and length.isdecimal() and len(body) < int(length):
        return NO_NODE
    return Response(status.partition(" ")[2], headers, body)


def refusal_in(error: InvalidStatus) -> Response:
    """The node's response to a WebSocket that it has not accepted."""
    refusal = error.response
    status = f"{refusal.status_code} {refusal.reason_phrase}"
    return Response(status, [*refusal.headers.raw_items()], bytes(refusal.body or b""))


def wants_websocket(environ: Environ) -> bool:
    return bool(environ["REQUEST_METHOD"] == "GET" and environ.get("HTTP_UPGRADE", "").lower() == "websocket")


def needs_close_frame(environ: Environ) -> bool:
    """The node's rule for a client that must reconnect. A close frame would stop those for Java, C++ and .NET."""
    return "HTTP_ORIGIN" in environ or "HTTP_SEC_FETCH_MODE" in environ


def body_length(environ: Environ) -> int:
    length = environ.get("CONTENT_LENGTH") or "0"
    return int(length) if length.isdecimal() else 0


class AsyncProxy:
    """Uses the drivers of python-engineio, which hide the differences between web servers."""

    def __init__(self, eio: Any) -> None:
        self._eio = eio
        self._closers: set[Callable[[], object]] = set()
        self._native_requests: set[asyncio.Task[Any]] = set()

    async def close(self) -> None:
        """Ends the requests in progress, which would keep the web server from stopping."""
        for close in list(self._closers):
            close()
        if self._native_requests:
            # A web server that stops sends close frames to the WebSockets that are still open.
            await asyncio.wait(self._native_requests, timeout=CLOSE_WAIT)

    async def serve(self, bridge: "Bridge", environ: Environ, *args: object) -> Any:
        """`args` are those of `handle_request`."""
        engine = engine_for(bridge, environ)

        async def keep_and_forward(*_args: object) -> Any:
            with bridge.handshakes.keeping(with_context(environ), engine) as token:
                return await self._forward(bridge.client_port, environ, engine, token)

        if skips_engine(engine, environ):
            return await self._forward(bridge.client_port, environ, engine, None)
        return await (keep_and_forward() if engine.relies_on_setting else engine.handle(keep_and_forward, *args))

    async def _forward(self, node: ClientPort | None, environ: Environ, engine: Engine, token: str | None) -> Any:
        response = NO_NODE
        if body_length(environ) > self._eio.max_http_buffer_size:
            response = TOO_LARGE
        elif node:
            try:
                if wants_websocket(environ):
                    return await self._forward_websocket(node, environ, token)
                response = await self._forward_http(node, environ, token)
            except InvalidStatus as error:
                response = refusal_in(error)
            except (*LINK_ERRORS, ValueError):
                pass
        return await engine.respond(response.status, passed_headers(response, engine), response.body)

    async def _forward_http(self, node: ClientPort, environ: Environ, token: str | None) -> Response:
        body = b""
        while len(body) < body_length(environ):
            if not (part := await environ["wsgi.input"].read(body_length(environ) - len(body))):
                break
            body += part
        with dialling(node):
            opening = asyncio.open_connection(node.host, node.port, ssl=node.is_secure or None)
            reader, writer = await asyncio.wait_for(opening, NODE_WAIT)
        keep_from_children(writer.get_extra_info("socket"))
        self._closers.add(writer.close)
        try:
            writer.write(node.request(environ, token, body))
            return parse_response(await reader.read())
        finally:
            self._closers.discard(writer.close)
            writer.close()

    async def _forward_websocket(self, node: ClientPort, environ: Environ, token: str | None) -> Any:
        tls: dict[str, Any] = {"server_hostname": node.host} if node.is_secure else {}
        with dialling(node):
            upstream = await connect(
                node.websocket_url(environ),
                host=node.host,
                port=node.port,
                additional_headers=websocket_headers(node.headers(environ, token)),
                user_agent_header=None,
                compression=None,
                max_size=None,
                proxy=None,
                ping_interval=None,
                **tls,
            )
        keep_from_children(upstream.transport.get_extra_info("socket"))

        async def pass_up(client: Any) -> None:
            with contextlib.suppress(Exception):
                while (message := await client.wait()) is not None:
                    await upstream.send(message)

        async def pass_down(client: Any, up: asyncio.Task[None]) -> None:
            # Each web server has its own error for a client that has gone.
            with contextlib.suppress(Exception):
                async for message in upstream:
                    await client.send(message)
            omits_frame = upstream.close_code == CloseCode.ABNORMAL_CLOSURE and not needs_close_frame(environ)
            with contextlib.suppress(Exception):
                if omits_frame and "aiohttp.request" in environ:
                    environ["aiohttp.request"].transport.close()
                elif omits_frame and "uvicorn.protocols.websockets" in sys.modules:
                    # uvicorn ends the stream when the application returns. ASGI does not promise that.
                    up.cancel()
                else:
                    await client.close()

        async def relay(client: Any) -> None:
            up = asyncio.create_task(pass_up(client))
            down = asyncio.create_task(pass_down(client, up))
            with contextlib.suppress(asyncio.CancelledError):
                await up
            await upstream.close()
            await down

        if not needs_close_frame(environ) and (request := asyncio.current_task()):
            self._native_requests.add(request)
            request.add_done_callback(self._native_requests.discard)
        self._closers.add(upstream.transport.close)
        try:
            return await self._eio._async["websocket"](relay, self._eio)(environ)
        finally:
            self._closers.discard(upstream.transport.close)
            upstream.transport.close()


class BlockingProxy:
    def __init__(self, eio: Any) -> None:
        self._eio = eio
        self._closers: set[Callable[[], object]] = set()

    def close(self) -> None:
        for close in list(self._closers):
            close()

    def serve(self, bridge: "Bridge", environ: Environ, start_response: Callable[..., object]) -> Any:
        engine = engine_for(bridge, environ)

        def keep_and_forward(*_args: object) -> Any:
            with bridge.handshakes.keeping(dict(environ), engine) as token:
                return self._forward(bridge.client_port, environ, start_response, engine, token)

        if skips_engine(engine, environ):
            return self._forward(bridge.client_port, environ, start_response, engine, None)
        return keep_and_forward() if engine.relies_on_setting else engine.handle(keep_and_forward, start_response)

    def _forward(
        self,
        node: ClientPort | None,
        environ: Environ,
        start_response: Callable[..., object],
        engine: Engine,
        token: str | None,
    ) -> Any:
        response, upstream = NO_NODE, None
        if body_length(environ) > self._eio.max_http_buffer_size:
            response = TOO_LARGE
        elif node:
            try:
                if wants_websocket(environ):
                    upstream = self._dial(node, environ, token)
                else:
                    response = self._forward_http(node, environ, token)
            except InvalidStatus as error:
                response = refusal_in(error)
            except (*LINK_ERRORS, ValueError):
                pass
        if upstream:
            return self._relay(upstream, environ, start_response)
        start_response(response.status, passed_headers(response, engine) + engine.cors_headers())
        return [response.body]

    def _forward_http(self, node: ClientPort, environ: Environ, token: str | None) -> Response:
        body = environ["wsgi.input"].read(body_length(environ)) if body_length(environ) else b""
        with dialling(node):
            stream = open_stream(self._eio.async_mode, node.host, node.port, node.is_secure)
        self._closers.add(stream.interrupt)
        try:
            stream.socket.sendall(node.request(environ, token, body))
            return parse_response(b"".join(iter(stream.read, b"")))
        finally:
            self._closers.discard(stream.interrupt)
            stream.socket.close()

    def _dial(self, node: ClientPort, environ: Environ, token: str | None) -> BlockingWebSocket:
        with dialling(node):
            stream = open_stream(self._eio.async_mode, node.host, node.port, node.is_secure)
        headers = websocket_headers(node.headers(environ, token))
        return BlockingWebSocket(self._eio, stream, node.websocket_url(environ), dict(headers))

    def _relay(self, upstream: BlockingWebSocket, environ: Environ, start_response: Callable[..., object]) -> Any:
        def pass_down(client: Any) -> None:
            # Each web server has its own error for a client that has gone.
            with contextlib.suppress(Exception):
                while True:
                    client.send(upstream.recv())
            with contextlib.suppress(Exception):
                # The drivers for threads and gevent use simple-websocket, which has the socket.
                connection = getattr(getattr(client, "ws", None), "sock", None)
                if connection and not upstream.has_close_frame and not needs_close_frame(environ):
                    Stream(connection).interrupt()
                else:
                    client.close()

        def relay(client: Any) -> list[bytes]:
            down = self._eio.start_background_task(pass_down, client)
            with contextlib.suppress(Exception):
                while (message := client.wait()) is not None:
                    upstream.send(message)
            upstream.stream.interrupt()
            down.join()
            return []

        self._closers.add(upstream.stream.interrupt)
        try:
            return self._eio._async["websocket"](relay, self._eio)(environ, start_response)
        finally:
            self._closers.discard(upstream.stream.interrupt)
            upstream.stream.socket.close()
