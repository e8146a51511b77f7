"""The `environ` that handlers get, built from the handshake that a node has seen."""

import io
import sys
from typing import Any
from urllib.parse import unquote, urlsplit

Environ = dict[str, Any]


def environ_of(connection: dict[str, Any]) -> Environ:
    url = urlsplit(connection["url"])
    headers = {name: v if isinstance(v, str) else ", ".join(v) for name, v in connection["headers"].items()}
    scheme = "https" if connection["secure"] else "http"
    is_websocket = "upgrade" in headers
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
        "client": (connection["address"], 0),
        "server": None,
    }
    return {
        **{"HTTP_" + name.upper().replace("-", "_"): value for name, value in headers.items() if "_" not in name},
        "REQUEST_METHOD": "GET",
        "SCRIPT_NAME": "",
        "PATH_INFO": unquote(url.path, "latin-1"),
        "QUERY_STRING": url.query,
        "RAW_URI": connection["url"],
        "REMOTE_ADDR": connection["address"],
        "REMOTE_PORT": "0",
        "SERVER_NAME": "flotilla",
        "SERVER_PORT": "0",
        "SERVER_PROTOCOL": "HTTP/1.1",
        "wsgi.version": (1, 0),
        "wsgi.url_scheme": scheme,
        "wsgi.input": io.BytesIO(),
        "wsgi.errors": sys.stderr,
        "asgi.scope": scope,
    }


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
