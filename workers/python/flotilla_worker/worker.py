"""Holds the handlers of an application, and its calls to the whole cluster."""

import asyncio
import signal
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from .dispatcher import Dispatcher, Handler
from .link import Uplink
from .outbox import Outbox
from .payload import encode_args, frame_with_args, room_names
from .settings import Nodes, log

H = TypeVar("H", bound=Handler)
Rooms = str | int | Iterable[str | int]


class Worker:
    """`url` has the `gateway.address` of nodes, with commas between them. Defaults: FLOTILLA_URL and FLOTILLA_KEY."""

    def __init__(self, url: str | None = None, key: str | None = None) -> None:
        self.linked = asyncio.Event()
        self._url, self._key = url, key
        self._handlers: dict[str, dict[str, Handler]] = {"/": {}}
        self._uplink = Uplink(self._open)
        self._dispatcher: Dispatcher | None = None

    def on(self, event: str, namespace: str = "/") -> Callable[[H], H]:
        """Registers a function or a coroutine function. It gets the socket and the arguments, and returns the ack."""

        def register(handler: H) -> H:
            self._handlers.setdefault(namespace, {})[event] = handler
            return handler

        return register

    def emit(self, event: str, *args: object, to: Rooms = (), skip: Rooms = (), namespace: str = "/") -> None:
        """Emits to rooms on all nodes, or to the whole namespace. Raises `ConnectionError` unless `linked` is set."""
        if to is None:
            log.warning("emit(%r, to=None) reaches nobody. To reach the whole namespace, leave `to` out", event)
        head = ("emit", namespace, room_names(to), room_names(skip))
        self._linked().outbox.write(frame_with_args(head, encode_args((event, *args)), (0, 0, 0)))

    def stop(self) -> None:
        """Makes `serve` hand the clients over and return."""
        self._uplink.stop()

    async def run(self) -> None:
        """Serves until SIGTERM or Ctrl-C."""
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, self.stop)
        await self.serve()

    async def serve(self) -> None:
        """Serves until `stop`, and dials the next node when a link ends. Raises `ConfigurationError`."""
        await self._uplink.serve(Nodes(self._url, self._key))

    def _open(self, _url: str, _welcome: dict[str, Any], outbox: Outbox) -> Dispatcher:
        self._dispatcher = Dispatcher(outbox, self._handlers, self._uplink.spawn, self.linked.clear)
        self.linked.set()
        return self._dispatcher

    def _linked(self) -> Dispatcher:
        if not (self._dispatcher and self.linked.is_set()):
            raise ConnectionError("the worker has no link to a node")
        return self._dispatcher
