"""Keeps one link to the cluster with asyncio: reads, writes, hands the clients over, and dials the next node."""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import WebSocketException

from .outbox import Outbox
from .payload import Frame, parse_message, restore_attachments
from .settings import Nodes, drain_seconds

# Seconds for which clients wait at a handover for running handlers, so that the next worker gets their data.
RELEASE_WAIT = 0.5
# Seconds in which a node must answer a dial, the hello, `drain` or `release`.
NODE_WAIT = 10


class WatchedConnection(ClientConnection):
    """Notices a silent node. The library's own ping cannot, while it waits behind data that the node does not read."""

    _has_read = False

    def data_received(self, data: bytes) -> None:
        self._has_read = True
        super().data_received(data)

    async def watch(self, heartbeat_ms: int, timeout_ms: int) -> None:
        # Counts intervals and reads no clock, so that a blocked event loop does not look like a silent node.
        silent_ms = 0
        while silent_ms < timeout_ms:
            self._has_read, unsent = False, self.transport.get_write_buffer_size()
            await asyncio.sleep(heartbeat_ms / 1000)
            # Reading pauses while a message is written.
            is_alive = self._has_read or self.transport.get_write_buffer_size() < unsent
            silent_ms = 0 if is_alive else silent_ms + heartbeat_ms
        self.transport.abort()
        raise TimeoutError(f"the node was silent for {timeout_ms} ms")


class Receiver(Protocol):
    """The sockets of one link."""

    def receive(self, frame: Frame) -> None:
        """Starts the handlers of a frame."""

    def save_data(self) -> None:
        """Called before each message to the node."""

    def prepare_release(self) -> None:
        """Called before the last message whose `data` reaches the next worker."""

    def end(self, is_released: bool) -> None:
        """Called when the link has closed, after a handover or without one."""


# Gets the URL of the node, the content of its `welcome`, and the outbox of the new link.
OpenReceiver = Callable[[str, dict[str, Any], Outbox], Receiver]


class Uplink:
    """The links of one worker, one after the other, and the tasks of its handlers."""

    def __init__(self, open_receiver: OpenReceiver) -> None:
        self._open_receiver = open_receiver
        self._tasks: set[asyncio.Task[None]] = set()
        self._link: Link | None = None
        self._is_stopping = False
        self._exit: SystemExit | None = None

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs a handler. A handover waits for it."""
        task = asyncio.create_task(self._run(work))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _run(self, work: Coroutine[Any, Any, None]) -> None:
        try:
            await work
        except SystemExit as request:
            # Without its `done`, the event would also end the next worker.
            self._exit = request
            self.stop()

    def stop(self) -> None:
        self._is_stopping = True
        if self._link:
            self._link.leaving.set()

    async def serve(self, nodes: Nodes) -> None:
        """Serves until `stop`. Raises `ConfigurationError` if the nodes refuse the worker before its first link."""
        while not self._is_stopping:
            url, failure = nodes.next_url(), None
            try:
                await self._serve_node(nodes, url)
            except* (OSError, WebSocketException) as errors:
                failure = errors.exceptions[0]
            if failure:
                await asyncio.sleep(nodes.failed(url, failure))
        if self._exit:
            raise self._exit

    async def _serve_node(self, nodes: Nodes, url: str) -> None:
        async with connect(
            url,
            additional_headers=nodes.headers,
            compression=None,
            max_size=None,
            proxy=None,
            open_timeout=NODE_WAIT,
            create_connection=WatchedConnection,
        ) as websocket:
            assert isinstance(websocket, WatchedConnection)
            await websocket.send(nodes.hello())
            frames = await asyncio.wait_for(read_frames(websocket), NODE_WAIT)
            if self._is_stopping:
                return
            nodes.linked()
            self._link = Link(websocket, frames[0][1], lambda *args: self._open_receiver(url, *args), self._tasks)
            await self._link.serve(frames)


async def read_frames(websocket: ClientConnection) -> list[Frame]:
    count, frames = parse_message(await websocket.recv())
    if count:
        restore_attachments(frames, [await websocket.recv() for _ in range(count)])
    return frames


class Link:
    """The WebSocket to one node, from its `welcome` on."""

    def __init__(
        self,
        websocket: WatchedConnection,
        welcome: dict[str, Any],
        open_receiver: Callable[[dict[str, Any], Outbox], Receiver],
        tasks: set[asyncio.Task[None]],
    ) -> None:
        self.leaving, self._drained, self._released = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._steps = {"stopping": self.leaving, "drained": self._drained, "released": self._released}
        self._websocket = websocket
        self._welcome = welcome
        self._tasks = tasks
        self._loop, self._thread = asyncio.get_running_loop(), threading.get_ident()
        self._handled = 0
        self._has_work = asyncio.Event()
        # Held while a message is handled, so that its effects are not sent without its `done`.
        self._turn = asyncio.Lock()
        self._outbox = Outbox(welcome["max_message_bytes"], self._wake)
        self._receiver = open_receiver(welcome, self._outbox)

    def _wake(self) -> None:
        if threading.get_ident() == self._thread:
            return self._has_work.set()
        with contextlib.suppress(RuntimeError):  # The loop has closed.
            self._loop.call_soon_threadsafe(self._has_work.set)

    async def serve(self, first_frames: list[Frame]) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(self._read(first_frames)), group.create_task(self._write())]
                if heartbeat_ms := self._welcome.get("heartbeat_ms"):
                    tasks.append(group.create_task(self._websocket.watch(heartbeat_ms, self._welcome["timeout_ms"])))
                await self.leaving.wait()
                await self._hand_over()
                for task in tasks:
                    task.cancel()
        finally:
            self._outbox.close()
            self._receiver.end(self._released.is_set())

    async def _read(self, frames: list[Frame]) -> None:
        while True:
            async with self._turn:
                for frame in frames:
                    if step := self._steps.get(frame[0]):
                        step.set()
                    else:
                        self._receiver.receive(frame)
                # Lets each new handler run up to its first wait.
                await asyncio.sleep(0)
                self._handled += len(frames)
                self._has_work.set()
            frames = await read_frames(self._websocket)

    async def _write(self) -> None:
        while await self._has_work.wait():
            await self._flush()

    async def _flush(self) -> None:
        async with self._turn:
            self._receiver.save_data()
            self._has_work.clear()
            handled, self._handled = self._handled, 0
            for message in self._outbox.take_messages(handled):
                await self._websocket.send(message)

    async def _hand_over(self) -> None:
        self._outbox.send("drain")
        await asyncio.wait_for(self._drained.wait(), NODE_WAIT)
        await self._finish_handlers(min(RELEASE_WAIT, drain_seconds()))
        self._receiver.prepare_release()
        await self._finish_handlers(0)
        self._outbox.send("release")
        await asyncio.wait_for(self._released.wait(), NODE_WAIT)
        await self._finish_handlers(drain_seconds() - RELEASE_WAIT)

    async def _finish_handlers(self, seconds: float) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=seconds)
        await asyncio.wait_for(self._flush(), NODE_WAIT)
