"""Holds the handlers of an application, and keeps one link to the cluster."""

import asyncio
import itertools
import os
import platform
import random
import signal
from collections.abc import Callable
from typing import TypeVar

from websockets.exceptions import WebSocketException

from .dispatcher import Dispatcher, Handler, log
from .link import Link, dial, to_json
from .socket import room_names

H = TypeVar("H", bound=Handler)
Rooms = str | list[str] | tuple[str, ...] | set[str]
HANDOVER_SECONDS = 25


class Worker:
    """`url` has the `gateway.address` of nodes, with commas between them. Defaults: FLOTILLA_URL and FLOTILLA_KEY."""

    def __init__(self, url: str | None = None, key: str | None = None) -> None:
        self.linked = asyncio.Event()
        self._urls = [part.strip().rstrip("/") for part in (url or os.environ.get("FLOTILLA_URL", "")).split(",")]
        self._key = key or os.environ.get("FLOTILLA_KEY", "")
        self._handlers: dict[str, dict[str, Handler]] = {"/": {}}
        self._tasks: set[asyncio.Task[None]] = set()
        self._dispatcher: Dispatcher | None = None
        self._is_stopping = False
        self._failures = 0

    def on(self, event: str, namespace: str = "/") -> Callable[[H], H]:
        """Registers a function or a coroutine function. It gets the socket and the arguments, and returns the ack."""

        def register(handler: H) -> H:
            self._handlers.setdefault(namespace, {})[event] = handler
            return handler

        return register

    def emit(self, event: str, *args: object, to: Rooms = (), skip: Rooms = (), namespace: str = "/") -> None:
        """Emits to rooms on all nodes, or to the whole namespace. Raises `ConnectionError` unless `linked` is set."""
        if not (self._dispatcher and self.linked.is_set()):
            raise ConnectionError("the worker has no link to a node")
        self._dispatcher.link.send_args(
            ("emit", namespace, room_names(to), room_names(skip)), (event, *args), (0, 0, 0)
        )

    def stop(self) -> None:
        """Makes `serve` hand the clients over and return."""
        self._is_stopping = True
        if self._dispatcher:
            self._dispatcher.leaving.set()

    async def run(self) -> None:
        """Serves until SIGTERM or Ctrl-C."""
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, self.stop)
        await self.serve()

    async def serve(self) -> None:
        """Serves until `stop`, and dials the next node when a link ends. Raises `ConfigurationError`."""
        urls = itertools.cycle(random.sample(self._urls, len(self._urls)))
        while not self._is_stopping:
            url = next(urls)
            try:
                async with await dial(url, self._key) as websocket:
                    await websocket.send(to_json({"version": 1, "name": f"{platform.node()[:50]}-{os.getpid()}"}))
                    await self._serve_link(Link(websocket))
            except* (OSError, WebSocketException) as errors:
                self._failures += 1
                if self._failures <= len(self._urls):
                    log.warning("no link to the node at %s: %r", url, errors.exceptions[0])
                await asyncio.sleep(min(0.05 * self._failures, 1) * random.uniform(0.5, 1))

    async def _serve_link(self, link: Link) -> None:
        dispatcher = self._dispatcher = Dispatcher(link, self._handlers, self._tasks)
        try:
            async with asyncio.TaskGroup() as group:
                reader = group.create_task(self._read(dispatcher))
                writer = group.create_task(link.keep_writing(dispatcher.save_data))
                if not self._is_stopping:
                    await dispatcher.leaving.wait()
                await asyncio.wait_for(dispatcher.hand_over(), HANDOVER_SECONDS)
                reader.cancel()
                writer.cancel()
        finally:
            self.linked.clear()
            dispatcher.end()

    async def _read(self, dispatcher: Dispatcher) -> None:
        async for frame in dispatcher.link.frames():
            if frame[0] == "welcome":
                dispatcher.link.max_bytes = frame[1]["max_message_bytes"]
                self._failures = 0
                self.linked.set()
            dispatcher.receive(frame)
