"""The `environ` that handlers get, built from the handshake that a node has seen."""

import io
import sys
from typing import Any
from urllib.parse import unquote, urlsplit

from . import port_proof

Environ = dict[str, Any]
# In the `environ` of a request at the application's port: the headers with underscores, under their own names.
UNDERSCORE_HEADERS = "flotilla.underscore_headers"


def as_latin1(text: str) -> str:
    """WSGI has one character for each byte of a request (PEP 3333), and frameworks encode them again."""
    return text.encode(errors="surrogateescape").decode("latin-1")


def environ_of(connection: dict[str, Any], is_asyncio: bool) -> Environ:
    """python-socketio has the `environ` of WSGI with threads and greenlets. For asyncio, it decodes UTF-8."""
    text = str if is_asyncio else as_latin1
    url = urlsplit(connection["url"])
    headers = {name: v if isinstance(v, str) else ", ".join(v) for name, v in connection["headers"].items()}
    headers.pop(port_proof.HEADER, None)
    scheme = "https" if connection["secure"] else "http"
    is_websocket = "upgrade" in headers
    port = connection["port"]
    scope = {
        "type": "websocket" if is_websocket else "http",
        "asgi": {"version": "3.0"},
        "http_version": "1.1",
        "method": "GET",
        "scheme": scheme.replace("http", "ws") if is_websocket else scheme,
        "root_path": "",
        "path": unquote(url.path),
        "raw_path": url.path.encode(),
        "query_string": url.query.encode(),
        "headers": [(name.encode(), value.encode()) for name, value in headers.items()],
        "client": (connection["address"], port),
        "server": None,
    }
    return {
        **{key_of(name): text(value) for name, value in headers.items() if "_" not in name},
        "REQUEST_METHOD": "GET",
        "SCRIPT_NAME": "",
        "PATH_INFO": unquote(url.path) if is_asyncio else unquote(as_latin1(url.path), "latin-1"),
        "QUERY_STRING": text(url.query),
        "RAW_URI": text(connection["url"]),
        "REQUEST_URI": text(connection["url"]),
        "REMOTE_ADDR": connection["address"],
        "REMOTE_PORT": str(port),
        "SERVER_NAME": "flotilla",
        "SERVER_PORT": "0",
        "SERVER_PROTOCOL": "HTTP/1.1",
        "SERVER_SOFTWARE": "flotilla",
        "wsgi.version": (1, 0),
        "wsgi.url_scheme": scheme,
        "wsgi.input": io.BytesIO(),
        "wsgi.errors": sys.stderr,
        "wsgi.multithread": not is_asyncio,
        "wsgi.multiprocess": True,
        "wsgi.run_once": False,
        "asgi.scope": scope,
    }


def header_pairs(environ: Environ) -> list[tuple[str, str]]:
    return [(name.decode(), value.decode()) for name, value in environ["asgi.scope"]["headers"]]


def key_of(header: str) -> str:
    key = header.upper().replace("-", "_")
    return key if key in ("CONTENT_TYPE", "CONTENT_LENGTH") else f"HTTP_{key}"


def keys_with_underscores(environ: Environ) -> dict[str, str]:
    """The keys that `environ_of` has left out. A header with hyphens wins, because a proxy may have set it."""
    headers = {
        key_of(name.decode()): value.decode() for name, value in environ["asgi.scope"]["headers"] if b"_" in name
    }
    return {key: value for key, value in headers.items() if key not in environ and not is_for_proxies(key)}


def is_for_proxies(key: str) -> bool:
    return key.startswith(("HTTP_X_FORWARDED_", "CONTENT_"))


def separate_underscores(environ: Environ) -> None:
    """For a request at the application's port. The drivers for asyncio have merged both spellings of each header."""
    if "asgi.scope" in environ:
        raw = environ["asgi.scope"]["headers"]
        headers = [(name.decode("latin-1"), value.decode(errors="replace")) for name, value in raw]
    else:
        requests = (environ[key] for key in ("aiohttp.request", "sanic.request") if key in environ)
        request = environ["tornado.handler"].request if "tornado.handler" in environ else next(requests)
        headers = [*request.headers.items()]
    environ[UNDERSCORE_HEADERS] = {name.lower(): value for name, value in headers if "_" in name}
    keys = {f"HTTP_{name.upper().replace('-', '_')}" for name in environ[UNDERSCORE_HEADERS]}
    for key in keys:
        environ.pop(key, None)
    for name, value in headers:
        if "_" not in name and (key := key_of(name)) in keys:
            environ[key] = f"{environ[key]},{value}" if key in environ else value
    environ["wsgi.url_scheme"] = environ.get("HTTP_X_FORWARDED_PROTO", "http")


def is_origin_allowed(eio: Any, environ: Environ) -> bool:
    """Applies `cors_allowed_origins`, which also protects WebSockets from foreign pages that use the user's cookies."""
    origin = environ.get("HTTP_ORIGIN")
    if not origin or eio.cors_allowed_origins == []:
        return True
    allowed = eio._cors_allowed_origins(environ)
    if eio.cors_allowed_origins is None:
        # Behind a balancer that ends TLS, a node may not know the scheme of the page.
        return origin.partition("://")[2] in [own.partition("://")[2] for own in allowed]
    return allowed is None or origin in allowed
