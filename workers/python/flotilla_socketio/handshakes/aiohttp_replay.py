"""Passes the copy of a request through the middleware of an aiohttp application, and of all applications around it."""

import asyncio
import weakref
from collections.abc import Callable
from typing import Any

from aiohttp import http, streams, web
from multidict import CIMultiDict, CIMultiDictProxy
from yarl import URL

from ..patching import wrap
from .environ import Environ, Headers, NodeRequest, Response, as_latin1
from .replay import MAX_BODY_BYTES, Replay, RequestCopy, handling

# The outer application of each sub-application by its id, because old versions cannot hash an application.
_parents = weakref.WeakValueDictionary[int, web.Application]()


def watch_mounts() -> None:
    """A sub-application does not know its parent. It gets its routes first, so this call comes early enough."""

    def note(add: Callable[..., Any]) -> Callable[..., Any]:
        def mount(app: web.Application, *args: Any, **options: Any) -> Any:
            resource = add(app, *args, **options)
            _parents[id(resource.get_info()["app"])] = app
            return resource

        return mount

    wrap("aiohttp.web", "Application.add_subapp", note)
    wrap("aiohttp.web", "Application.add_domain", note)


class Connection:
    """Stands for the protocol, the transport and the writer of a request, and records the response.

    The mocks of aiohttp's test utilities would take 56 KiB more for each client.
    """

    ssl_context = sockname = length = None
    buffer_size = output_size = 0

    def __init__(self, peername: tuple[str, int]) -> None:
        self.peername = peername
        self.status = 500
        self.headers: Headers = []
        self.body = bytearray()
        self._should_compress = False

    @property
    def transport(self) -> "Connection":
        return self

    def get_extra_info(self, name: str, default: object = None) -> object:
        return self.peername if name == "peername" else default

    def _ignore(self, *_args: object, **_options: object) -> None:
        pass

    close = force_close = is_closing = enable_chunking = send_headers = _ignore

    def enable_compression(self, *_args: object, **_options: object) -> None:
        self._should_compress = True

    async def write_headers(self, status_line: str, headers: CIMultiDict[str]) -> None:
        self.status = int(status_line.split()[1])
        # The body stays uncompressed.
        omitted = "content-encoding" if self._should_compress else None
        self.headers = [(name, as_latin1(value)) for name, value in headers.items() if name.lower() != omitted]

    async def write(self, chunk: bytes = b"", **_options: object) -> None:
        if len(self.body) <= MAX_BODY_BYTES:
            self.body.extend(chunk)

    write_eof = drain = write


def request_of(request: NodeRequest, path: str, connection: Any) -> web.Request:
    raw = tuple((name.encode(), value.encode()) for name, value in request.headers.items())
    headers = CIMultiDictProxy(CIMultiDict(request.headers))
    url = f"{path}?{request.query}"
    version = http.HttpVersion11
    message = http.RawRequestMessage(request.method, url, version, headers, raw, False, None, False, False, URL(url))
    task: Any = asyncio.current_task()
    loop = task.get_loop()
    return web.Request(message, streams.EMPTY_PAYLOAD, connection, connection, task, loop, scheme=request.scheme)


async def accept_websocket(environ: Environ) -> web.StreamResponse:
    """The driver sends the head before the middleware gets the response. So only signals can add headers."""
    response = web.StreamResponse(status=101)
    await response.prepare(environ["aiohttp.request"])
    return response


def aiohttp_replay(app: web.Application, resource: Any) -> Replay:
    """`resource` is the route of Socket.IO. Its path gets the prefixes of the outer applications after `attach`."""
    watch_mounts()

    async def replay(copy: RequestCopy) -> Response:
        connection = Connection((copy.request.address, copy.request.port))
        request = request_of(copy.request, resource.canonical, connection)
        outermost = app
        while (parent := _parents.get(id(outermost))) is not None:
            request = await with_domain(request, parent, outermost)
            outermost = parent
        copy.accept_websocket = accept_websocket
        with handling(copy):
            try:
                response = await outermost._handle(request)
            except web.HTTPException as refusal:
                response = refusal
        await response.prepare(request)
        await response.write_eof()
        # The head of an upgrade has left when middleware raises such a refusal.
        status = max(connection.status, response.status)
        return Response(status, connection.headers, bytes(connection.body))

    return replay


async def with_domain(request: web.Request, parent: web.Application, app: web.Application) -> web.Request:
    """Clients can reach the nodes under another host name than the one for which `add_domain` has mounted `app`."""
    for resource in parent.router.resources():
        info = resource.get_info()
        if info.get("app") is app and (rule := info.get("rule")) and not await rule.match(request):
            headers = request.headers.copy()
            headers["host"] = rule.get_info()["domain"]
            return request.clone(headers=headers, scheme=request.scheme)
    return request
