"""A request that a node has received, and its forms for WSGI and ASGI."""

import io
import sys
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

Environ = dict[str, Any]
Headers = list[tuple[str, str]]
# In the `environ` of a request at the application's port: the headers with underscores, under their own names.
UNDERSCORE_HEADERS = "flotilla.underscore_headers"


class NodeRequest(NamedTuple):
    """A request below Socket.IO's path that has no `sid`: usually a handshake, or its preflight."""

    # The id of the connection that it would open.
    id: str
    method: str
    url: str
    headers: dict[str, str]
    address: str
    port: int
    is_secure: bool
    # Whether the node's setting `engine.cors` allows the origin.
    is_origin_allowed: bool
    # Whether its connection is open already.
    is_stored: bool

    @classmethod
    def read(cls, fields: dict[str, Any], is_stored: bool = False) -> "NodeRequest":
        """Takes the object of the frame `request`, or with `is_stored` the `connection` of the frame `connect`."""
        return cls(
            id=fields["id"],
            method=fields.get("method", "GET"),
            url=fields["url"],
            headers={name: v if isinstance(v, str) else ", ".join(v) for name, v in fields["headers"].items()},
            address=fields["address"],
            port=fields["port"],
            is_secure=fields["secure"],
            # Only the connections that a worker has admitted have a `request_id`.
            is_origin_allowed=bool(fields.get("request_id" if is_stored else "origin_allowed")),
            is_stored=is_stored,
        )

    @property
    def query(self) -> str:
        return self.url.partition("?")[2]

    @property
    def scheme(self) -> str:
        return "https" if self.is_secure else "http"

    @property
    def is_websocket(self) -> bool:
        return self.method == "GET" and self.headers.get("upgrade", "").lower() == "websocket"


class Response(NamedTuple):
    status: int
    # Each character stands for one byte.
    headers: Headers
    body: bytes = b""


def as_latin1(text: str) -> str:
    """WSGI has one character for each byte of a request (PEP 3333), and frameworks encode them again."""
    return text.encode(errors="surrogateescape").decode("latin-1")


def scope_of(request: NodeRequest, path: str, is_websocket: bool) -> dict[str, Any]:
    scope: dict[str, Any] = {
        "type": "http",
        "asgi": {"version": "3.0"},
        "http_version": "1.1",
        "method": request.method,
        "scheme": request.scheme,
        "root_path": "",
        "path": path,
        "raw_path": path.encode(),
        "query_string": request.query.encode(),
        "headers": [(name.encode(), value.encode()) for name, value in request.headers.items()],
        "client": (request.address, request.port),
        "server": ("flotilla", 0),
    }
    if is_websocket:
        scheme = request.scheme.replace("http", "ws")
        protocols = request.headers.get("sec-websocket-protocol", "").replace(",", " ").split()
        extensions: dict[str, object] = {"websocket.http.response": {}}
        scope.update(type="websocket", scheme=scheme, subprotocols=protocols, extensions=extensions)
    return scope


def environ_of(request: NodeRequest, is_asyncio: bool) -> Environ:
    """python-socketio has the `environ` of WSGI with threads and greenlets. For asyncio, it decodes UTF-8."""
    text = str if is_asyncio else as_latin1
    path = urlsplit(request.url).path
    environ = {
        **{key_of(name): text(value) for name, value in request.headers.items() if "_" not in name},
        "REQUEST_METHOD": request.method,
        "SCRIPT_NAME": "",
        "PATH_INFO": unquote(path) if is_asyncio else unquote(as_latin1(path), "latin-1"),
        "QUERY_STRING": text(request.query),
        "RAW_URI": text(request.url),
        "REQUEST_URI": text(request.url),
        "REMOTE_ADDR": request.address,
        "REMOTE_PORT": str(request.port),
        "SERVER_NAME": "flotilla",
        "SERVER_PORT": "0",
        "SERVER_PROTOCOL": "HTTP/1.1",
        "SERVER_SOFTWARE": "flotilla",
        "wsgi.version": (1, 0),
        "wsgi.url_scheme": request.scheme,
        "wsgi.input": io.BytesIO(),
        "wsgi.errors": sys.stderr,
        "wsgi.multithread": not is_asyncio,
        "wsgi.multiprocess": True,
        "wsgi.run_once": False,
    }
    if is_asyncio:
        environ["asgi.scope"] = scope_of(request, unquote(path), request.is_websocket)
    return environ


def key_of(header: str) -> str:
    key = header.upper().replace("-", "_")
    return key if key in ("CONTENT_TYPE", "CONTENT_LENGTH") else f"HTTP_{key}"


def is_for_proxies(key: str) -> bool:
    return key.startswith(("HTTP_X_FORWARDED_", "CONTENT_"))


def separate_underscores(environ: Environ) -> None:
    """The drivers for asyncio have merged both spellings of each header."""
    if "asgi.scope" in environ:
        raw = environ["asgi.scope"]["headers"]
        headers = [(name.decode("latin-1"), value.decode(errors="replace")) for name, value in raw]
    else:
        requests = (environ[key] for key in ("aiohttp.request", "sanic.request") if key in environ)
        request = environ["tornado.handler"].request if "tornado.handler" in environ else next(requests)
        headers = [*request.headers.items()]
    environ[UNDERSCORE_HEADERS] = {name.lower(): value for name, value in headers if "_" in name}
    keys = {f"HTTP_{name.upper().replace('-', '_')}" for name in environ[UNDERSCORE_HEADERS]}
    if not keys:
        return
    for key in keys:
        environ.pop(key, None)
    for name, value in headers:
        if "_" not in name and (key := key_of(name)) in keys:
            environ[key] = f"{environ[key]},{value}" if key in environ else value
    environ["wsgi.url_scheme"] = environ.get("HTTP_X_FORWARDED_PROTO", "http")


def restore_underscores(environ: Environ) -> None:
    """For the `environ` that handlers get. A header with hyphens wins, because a proxy may have set it."""
    for name, value in environ.pop(UNDERSCORE_HEADERS, {}).items():
        if not is_for_proxies(key := key_of(name)):
            environ.setdefault(key, value)
