"""Passes a client's handshake through the middleware of an aiohttp application, and of all applications around it."""

import asyncio
import weakref
from collections.abc import Callable
from typing import Any

from aiohttp import http, streams, web
from multidict import CIMultiDict, CIMultiDictProxy
from yarl import URL

from .environ import Environ
from .middleware import NO_COOKIES, Replay, arrival_of
from .patching import wrap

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
    """Stands for the protocol, the transport and the writer of a request, and discards the response.

    The mocks of aiohttp's test utilities would take 56 KiB more for each client.
    """

    ssl_context = sockname = length = None
    buffer_size = output_size = 0

    def __init__(self, peername: tuple[str, int]) -> None:
        self.peername = peername

    @property
    def transport(self) -> "Connection":
        return self

    def get_extra_info(self, name: str, default: object = None) -> object:
        return self.peername if name == "peername" else default

    def _ignore(self, *_args: object, **_options: object) -> None:
        pass

    async def _discard(self, *_args: object, **_options: object) -> None:
        pass

    close = force_close = is_closing = enable_chunking = enable_compression = send_headers = _ignore
    write = write_headers = write_eof = drain = _discard


def request_of(environ: Environ, path: str) -> web.Request:
    raw = tuple(environ["asgi.scope"]["headers"])
    headers = CIMultiDictProxy(CIMultiDict((name.decode(), value.decode()) for name, value in raw))
    url = f"{path}?{environ['QUERY_STRING']}"
    message = http.RawRequestMessage("GET", url, http.HttpVersion11, headers, raw, False, None, False, False, URL(url))
    connection: Any = Connection(environ["asgi.scope"]["client"])
    task: Any = asyncio.current_task()
    scheme = environ["wsgi.url_scheme"]
    return web.Request(message, streams.EMPTY_PAYLOAD, connection, connection, task, task.get_loop(), scheme=scheme)


def aiohttp_replay(app: web.Application, resource: Any, warn: Callable[[str], None]) -> Replay:
    """`resource` is the route of Socket.IO. Its path gets the prefixes of the outer applications after `attach`."""
    watch_mounts()

    async def replay(environ: Environ) -> int | None:
        request = request_of(environ, resource.canonical)
        outermost = app
        while (parent := _parents.get(id(outermost))) is not None:
            request = await with_domain(request, parent, outermost)
            outermost = parent
        responses: list[web.StreamResponse] = []

        async def handle() -> None:
            try:
                responses.append(await outermost._handle(request))
            except web.HTTPException as refusal:
                responses.append(refusal)

        if (arrived := await arrival_of(handle())) is None:
            return responses[0].status
        if any(response.cookies or "set-cookie" in response.headers for response in responses):
            warn(NO_COOKIES)
        environ["aiohttp.request"] = arrived
        return None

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
