"""Runs `handle_request` of python-engineio for one request, up to the step that would create a connection."""

import copy
import json
from collections.abc import Callable
from typing import Any
from urllib.parse import parse_qs

from .environ import Environ, Headers


class Engine:
    """Works on a shallow copy of `sio.eio`, so that its changes for one request affect no other."""

    def __init__(self, eio: Any, environ: Environ, is_origin_allowed: bool) -> None:
        """`is_origin_allowed` says whether the nodes' setting `engine.cors` allows the request's origin."""
        self._eio = copy.copy(eio)
        self._eio.sockets = {}
        self.environ = environ
        # Whether the origin passes only because of that setting. The node then adds the CORS headers.
        self.relies_on_setting = False
        origin = environ.get("HTTP_ORIGIN")
        if origin and eio.cors_allowed_origins is None:
            # Behind a balancer that ends TLS, a request that looks plain may be secure, but never the reverse.
            own_hosts = [own.partition("://")[2] for own in eio._cors_allowed_origins(environ)]
            is_less_secure = origin.startswith("http://") and environ.get("wsgi.url_scheme") == "https"
            if origin.partition("://")[2] in own_hosts and not is_less_secure:
                self._eio.cors_allowed_origins = [origin]
            elif is_origin_allowed:
                self._eio.cors_allowed_origins = []
                self.relies_on_setting = True
        # Nodes make up such preflights, to learn which origins the application allows. Their refusal is no error.
        if origin and environ["REQUEST_METHOD"] == "OPTIONS" and (".invalid" in origin or not self._query()):
            self._eio._log_error_once = lambda *_args: None

    def _query(self) -> dict[str, list[str]]:
        return parse_qs(self.environ.get("QUERY_STRING", ""))

    @property
    def has_sid(self) -> bool:
        return "sid" in self._query()

    def allow_any_revision(self) -> None:
        """python-engineio refuses revision 3 of the protocol, which the nodes can serve."""
        others = [part for part in self.environ.get("QUERY_STRING", "").split("&") if not part.startswith("EIO=")]
        self.environ = self.environ | {"QUERY_STRING": "&".join(["EIO=4", *others])}

    def allow_any_transport(self) -> None:
        self._eio.transports = self._eio.valid_transports

    def divert_response(self, make_response: Callable[[str, Headers, bytes, Environ], object]) -> None:
        """For asyncio. Replaces the function with which the driver writes a response."""
        self._eio._async = self._eio._async | {"make_response": make_response}

    def handle(self, connect: Callable[..., Any], *args: object) -> Any:
        """Calls `connect` in place of `_handle_connect`. For asyncio, the result is a coroutine.

        `args` are those that the web server has passed to `handle_request`, without the `environ` of WSGI.
        """
        self._eio._handle_connect = connect
        if not self._eio.is_asyncio_based():
            return type(self._eio).handle_request(self._eio, self.environ, *args)
        # The driver has read the request already, and cannot do so twice.
        self._eio._async = self._eio._async | {"translate_request": lambda *_args: self.environ}
        return type(self._eio).handle_request(self._eio, *args)

    def cors_headers(self) -> Headers:
        return self._eio._cors_headers(self.environ)  # type: ignore[no-any-return]

    async def respond(self, status: str, headers: Headers, body: bytes) -> Any:
        """For asyncio. Adds the CORS headers."""
        return await self._eio._make_response({"status": status, "headers": headers, "response": body}, self.environ)

    def cookie_headers(self, sid: str) -> Headers:
        """python-engineio sets its cookie only for polling."""
        cookie = self._eio.cookie
        if not cookie or self._query().get("transport", ["polling"])[0] != "polling":
            return []
        attributes = cookie if isinstance(cookie, dict) else {"name": cookie, "path": "/", "SameSite": "Lax"}
        return [("Set-Cookie", self._eio._generate_sid_cookie(sid, attributes))]

    def open_response(self, sid: str) -> dict[str, Any]:
        """What `_handle_connect` returns. Middleware sees this body, but the node writes the real one."""
        headers = [*self.cookie_headers(sid), ("Content-Type", "text/plain; charset=UTF-8")]
        return {"status": "200 OK", "headers": headers, "response": f"0{json.dumps({'sid': sid})}".encode()}
