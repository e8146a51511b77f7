"""Answers the frame `request` with the application's own response, and gives each connection its `environ`."""

import base64
import contextlib
import secrets
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from flotilla_worker.link.outbox import Outbox

from ..options import Options, connection_options
from ..process.outermost import drops_underscores
from ..settings import log
from . import port_proof
from .engine import Engine
from .environ import UNDERSCORE_HEADERS, Environ, NodeRequest, Response, restore_underscores
from .kept_requests import AGE_MARGIN, KEPT_HEADER, KeptRequests
from .replay import FAILURE, MAX_BODY_BYTES, PathReplay, RequestCopy, replay_in_engine
from .running_handshakes import RunningHandshakes

if TYPE_CHECKING:
    from ..calls.bridge import Bridge

PROXY_HEADERS = (KEPT_HEADER, port_proof.HEADER, port_proof.SCHEME_HEADER, port_proof.ENGINE_ONLY_HEADER)
OVERLOADED = Response(503, [])
TIMED_OUT = Response(504, [])
OLD_NODE = (
    "a node of version 0.2.0 ignores the options of this server and the headers of its middleware, and applies only "
    "its own settings. Keep those settings until all nodes are upgraded"
)


class Outcome(NamedTuple):
    response: Response
    # Only for an admitted handshake.
    environ: Environ | None = None


class Handshakes:
    def __init__(self, bridge: "Bridge", options: Options) -> None:
        # Keys that each `environ` needs, also if the handshake has passed no middleware.
        self.extra_environ: Environ = {}
        self._bridge = bridge
        self._options = options
        self._is_asyncio: bool = bridge.server.is_asyncio_based()
        self._kept = KeptRequests()
        self._running = RunningHandshakes(bridge)
        # The handshakes that the application's port is passing on, by their tokens.
        self._at_port: dict[str, tuple[Environ, Engine]] = {}

    def note_link(self, welcome: dict[str, Any]) -> None:
        if timeout_ms := welcome["settings"].get("socketio.connect_timeout"):
            self._kept.connect_timeout = timeout_ms / 1000

    def expire(self) -> None:
        now = time.monotonic()
        self._kept.expire(now)
        self._running.expire(now)

    @contextlib.contextmanager
    def keeping(self, environ: Environ, engine: Engine) -> Iterator[str]:
        """Keeps a request that has passed the middleware at the application's port. Gives the token for the node."""
        token = secrets.token_hex(16)
        self._at_port[token] = environ, engine
        try:
            yield token
        finally:
            self._at_port.pop(token, None)

    async def answer(self, outbox: Outbox, question: int, fields: dict[str, Any]) -> None:
        if "origin_allowed" not in fields:
            self._bridge.warn_once("old node", OLD_NODE)
        if not self._running.has_room():
            return send_verdict(outbox, question, verdict_of(Outcome(OVERLOADED)))
        give_up = partial(send_verdict, outbox, question, verdict_of(Outcome(TIMED_OUT)))
        verdict: dict[str, Any] | None = verdict_of(Outcome(FAILURE))
        try:
            verdict = await self._running.run(self._verdict_on(fields), give_up)
        finally:
            if verdict:
                send_verdict(outbox, question, verdict)

    async def _verdict_on(self, fields: dict[str, Any]) -> dict[str, Any]:
        try:
            request = NodeRequest.read(fields)
            # A node of 0.2.0 leaves the header in the request.
            token = fields.get("kept") or request.headers.get(KEPT_HEADER, "").rpartition(" ")[2]
            outcome = await self._decide(request, token, is_new=True)
            options = connection_options(self._bridge.server, self._options, self._bridge.skips_middleware)
            if outcome.environ:
                self._kept.keep(request.id, outcome.environ, time.monotonic())
            return verdict_of(outcome) | {"options": options}
        except Exception:
            log.exception("the application has failed to handle a request for Socket.IO")
            return verdict_of(Outcome(FAILURE))

    async def environ_for(
        self, connection: dict[str, Any], is_taken_over: bool, close: Callable[[], object]
    ) -> Environ | None:
        """Takes `connection` of the frame `connect`. Returns `None` if the application refuses its handshake.

        Calls `close` at the deadline, because a blocked thread may never return.
        """
        if environ := self._kept.take(connection.get("request_id") or ""):
            return environ
        try:
            # With placement by namespace, an old connection can reach another worker without a handover.
            age = time.time() - connection.get("issued", 0) / 1000
            is_new = not is_taken_over and age < self._kept.connect_timeout + AGE_MARGIN
            request = NodeRequest.read(connection, is_stored=True)
            response, environ = await self._running.run(self._decide(request, "", is_new), close) or Outcome(TIMED_OUT)
        except Exception:
            log.exception("the application has failed to handle a request for Socket.IO")
            return None
        if not environ:
            log.info("the application has refused connection %s with status %d", connection["id"], response.status)
        return environ

    async def _decide(self, request: NodeRequest, token: str, is_new: bool) -> Outcome:
        """`is_new` says whether the client has only just sent the request."""
        port = self._bridge.client_port
        if port and request.method != "GET" and port_proof.is_engine_only(request.headers, port.secret):
            return await self._run(request._replace(headers=visible_headers(request)), has_middleware=False)
        proven_keys = port_proof.proven_keys(request.headers, port.secret) if port and request.method == "GET" else None
        if proven_keys is not None and request.headers.get(port_proof.SCHEME_HEADER) == "https":
            request = request._replace(is_secure=True)
        request = request._replace(headers=visible_headers(request))
        if kept := self._at_port.pop(token, None):
            environ, engine = kept
            if engine.relies_on_setting and not (checked := await self._run(request, has_middleware=False)).environ:
                return checked
            return Outcome(engine_response(engine, request), self._complete(environ, request))
        if proven_keys is None or not is_new:
            return await self._run(request, has_middleware=True)
        return await self._repeat(request, proven_keys)

    async def _repeat(self, request: NodeRequest, proven_keys: Environ) -> Outcome:
        """For a request that has passed the middleware at a worker's port, and that this worker has not kept."""
        outcome = await self._run(request, has_middleware=True, has_passed_port=True)
        # With ASGI and aiohttp, the copy must pass too, because handlers rely on the objects that middleware adds.
        if outcome.environ or not isinstance(self._bridge.replay, PathReplay):
            return outcome
        # Used-up credentials do not explain these statuses, and the client tries again.
        if outcome.response.status in (408, 429) or outcome.response.status >= 500:
            return outcome
        response, environ = await self._run(request, has_middleware=False)
        return Outcome(response, environ and environ | proven_keys)

    async def _run(self, request: NodeRequest, has_middleware: bool, has_passed_port: bool = False) -> Outcome:
        copy = RequestCopy(self._bridge, request)
        replay = self._bridge.replay if has_middleware else None
        response = await (replay(copy) if replay else replay_in_engine(copy, self._is_asyncio))
        if not (copy.engine and copy.environ and copy.is_admitted_by(response)):
            return Outcome(response)
        if has_passed_port:
            response = engine_response(copy.engine, request)
        if self._is_asyncio and not replay:
            copy.environ[UNDERSCORE_HEADERS] = {name: value for name, value in request.headers.items() if "_" in name}
        return Outcome(response, self._complete(copy.environ, request))

    def _complete(self, environ: Environ, request: NodeRequest) -> Environ:
        environ = self.extra_environ | environ
        if self._is_asyncio:
            restore_underscores(environ)
            # The drivers for asyncio give each client the address 127.0.0.1.
            environ.update(REMOTE_ADDR=request.address, REMOTE_PORT=str(request.port))
        return environ


def visible_headers(request: NodeRequest) -> dict[str, str]:
    drops = drops_underscores()
    return {k: v for k, v in request.headers.items() if k not in PROXY_HEADERS and not (drops and "_" in k)}


def engine_response(engine: Engine, request: NodeRequest) -> Response:
    """For a handshake at a worker's port. The middleware there adds its headers when the node's response passes it."""
    if request.is_websocket:
        return Response(101, [])
    return Response(200, engine.cookie_headers(request.id) + engine.cors_headers())


def verdict_of(outcome: Outcome) -> dict[str, Any]:
    status, headers, body = outcome.response
    if outcome.environ:
        return {"keeps_request": True, "headers": headers}
    if len(body) > MAX_BODY_BYTES:
        return {"status": status, "headers": [pair for pair in headers if pair[0].lower() != "content-encoding"]}
    return {"status": status, "headers": headers, "body": base64.b64encode(body).decode()}


def send_verdict(outbox: Outbox, question: int, verdict: dict[str, Any]) -> None:
    try:
        outbox.send("verdict", question, verdict)
    except (TypeError, ValueError):
        log.exception("the application's response to a request for Socket.IO cannot be sent")
        outbox.send("verdict", question, verdict_of(Outcome(FAILURE)))
