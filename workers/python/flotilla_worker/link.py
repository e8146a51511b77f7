"""Keeps one link to the cluster with asyncio: reads, writes, hands the clients over, and dials the next node."""

import asyncio
import contextlib
import contextvars
import functools
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from typing import Any, Protocol

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import WebSocketException
from websockets.frames import Opcode
from websockets.protocol import State

from .lease import Lease, LeaseExpiredError
from .outbox import Outbox
from .payload import Frame, parse_message, restore_attachments
from .settings import Nodes, drain_seconds

# Seconds for which clients wait at a handover for running handlers, so that the next worker gets their data.
RELEASE_WAIT = 0.5
# Seconds in which a node must answer a dial, the hello, `drain` or `release`, unless a large message is under way.
NODE_WAIT = 10
# Seconds for which a stopping worker stays for the HTTP requests that it passes on to the active one.
PASS_ON_WAIT = 2
# Seconds between two looks at a lease that is about to end or has ended, and at one that lasts.
LEASE_SETTLE, LEASE_POLL = 0.005, 0.25


class WatchedConnection(ClientConnection):
    """Notices a silent node. The library's own ping cannot, while it waits behind data that the node does not read."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.lease = Lease()
        self._reads = 0
        # Whether the current read has completed a text message or a ping.
        self._has_completed = False

    def data_received(self, data: bytes) -> None:
        self._reads += 1
        self._has_completed = False
        super().data_received(data)
        if not self._has_completed:
            self.lease.note_partial_read()

    def process_event(self, event: Any) -> None:
        self._has_completed |= getattr(event, "fin", True) and getattr(event, "opcode", None) is not Opcode.BINARY
        super().process_event(event)

    async def patiently(self, work: Awaitable[object]) -> None:
        """Raises `TimeoutError` after `NODE_WAIT` in which no large message has made progress, in either direction."""
        task, before = asyncio.ensure_future(work), None
        try:
            while before != (before := (self.lease.partial_reads, self.transport.get_write_buffer_size())):
                if (await asyncio.wait([task], timeout=NODE_WAIT))[0]:
                    task.result()
                    return
            raise TimeoutError("the node has not answered in time")
        finally:
            task.cancel()

    async def watch_lease(self) -> None:
        while True:
            now, reads = time.monotonic(), self._reads
            # After a blocked event loop, bytes may wait. So only a later poll that finds nothing ends the lease.
            await asyncio.sleep(min(max(self.lease.ends_at - now, LEASE_SETTLE), LEASE_POLL))
            if now >= self.lease.ends_at:
                # In uvloop, a timer that is overdue can run before the poll.
                await asyncio.sleep(LEASE_SETTLE)
            if now >= self.lease.ends_at and reads == self._reads:
                self.transport.abort()
                raise LeaseExpiredError

    async def watch(self, heartbeat_ms: int, timeout_ms: int) -> None:
        # Counts intervals and reads no clock, so that a blocked event loop does not look like a silent node.
        silent_ms = 0
        while silent_ms < timeout_ms:
            reads, partial_reads, unsent = self._reads, self.lease.partial_reads, self.transport.get_write_buffer_size()
            await asyncio.sleep(heartbeat_ms / 1000)
            is_alive = self._reads != reads or self.transport.get_write_buffer_size() < unsent
            if self.lease.partial_reads != partial_reads and self.protocol.state is State.OPEN:
                # The node's pings wait behind its large message, so they get an answer in advance.
                self.protocol.send_pong(b"")
                self.send_data()
            silent_ms = 0 if is_alive else silent_ms + heartbeat_ms
        self.transport.abort()
        raise TimeoutError(f"the node was silent for {timeout_ms} ms")


class Receiver(Protocol):
    """The sockets of one link."""

    def receive(self, frame: Frame) -> None:
        """Starts the handlers of a frame."""

    def save_data(self) -> None:
        """Called before each message to the node."""

    def close_connections(self, waited: float, /) -> bool:
        """Called from the start of a handover until it returns true, with the seconds since then. Events go on."""

    def awaits_rooms(self) -> bool:
        """Whether events still wait for their joins and leaves. The next worker would not get these events."""

    def prepare_release(self) -> None:
        """Called before the last message whose `data` reaches the next worker. With placement, lets the sockets go."""

    def note_release(self) -> None:
        """Called before the frame `release`, after which other workers can have the placement keys."""

    def is_passing_on(self) -> bool:
        """Whether HTTP requests of the application's port need the link."""

    def end(self, is_released: bool) -> None:
        """Called when the link has closed, after a handover or without one."""


# Gets the URL of the node, this end's IP address, the content of the `welcome`, and the outbox of the new link.
OpenReceiver = Callable[[str, str, dict[str, Any], Outbox], Receiver]


class Uplink:
    """The links of one worker, one after the other, and the tasks of its handlers."""

    def __init__(self, open_receiver: OpenReceiver) -> None:
        self._open_receiver = open_receiver
        self._tasks: set[asyncio.Task[None]] = set()
        self._link: Link | None = None
        self._is_stopping = False
        self._exit: SystemExit | None = None

    def spawn(self, work: Coroutine[Any, Any, None], context: contextvars.Context | None = None) -> None:
        """Runs a handler. A handover waits for it."""
        task = asyncio.create_task(self._run(work), context=context)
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
            self._link.is_last = True
            self._link.leaving.set()

    def reset(self) -> None:
        """Lets `serve` run again after it has returned."""
        self._link, self._exit, self._is_stopping = None, None, False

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
            ping_interval=None,
            create_connection=WatchedConnection,
        ) as websocket:
            assert isinstance(websocket, WatchedConnection)
            await websocket.send(nodes.hello())
            frames = await asyncio.wait_for(read_frames(websocket), NODE_WAIT)
            if self._is_stopping:
                return
            nodes.check(frames[0][1])
            nodes.linked()
            open_receiver = functools.partial(self._open_receiver, url, websocket.local_address[0])
            self._link = Link(websocket, frames[0][1], open_receiver, self._tasks)
            await self._link.serve(frames)


async def read_frames(websocket: WatchedConnection) -> list[Frame]:
    count, frames = parse_message(await websocket.recv())
    if count:
        restore_attachments(frames, [await websocket.recv() for _ in range(count)])
    websocket.lease.note_frames(frames)
    return frames


def handover_waits(welcome: dict[str, Any], waited: float) -> Iterator[float]:
    """Yields the seconds that handlers still get: before `prepare_release`, before `release`, and after it."""
    seconds = max(drain_seconds() - waited, min(RELEASE_WAIT, drain_seconds()))
    if not welcome.get("placement"):
        yield from (min(RELEASE_WAIT, seconds), 0, seconds - RELEASE_WAIT)
        return
    # Applications save a document when its last client has gone. The next worker must not load it before that.
    deadline = time.monotonic() + seconds
    yield seconds
    yield max(deadline - time.monotonic(), RELEASE_WAIT)
    yield deadline - time.monotonic()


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
        self.is_last = False
        self._websocket = websocket
        # The node limits the frames that are not done. A message that is being written must not hold up the lease.
        self._inbox = asyncio.Queue[list[Frame]]()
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
                self._inbox.put_nowait(first_frames)
                tasks = [group.create_task(work) for work in (self._read(), self._handle(), self._write())]
                if self._welcome.get("placement"):
                    tasks.append(group.create_task(self._websocket.watch_lease()))
                if heartbeat_ms := self._welcome.get("heartbeat_ms"):
                    tasks.append(group.create_task(self._websocket.watch(heartbeat_ms, self._welcome["timeout_ms"])))
                await self.leaving.wait()
                await self._hand_over()
                for task in tasks:
                    task.cancel()
        finally:
            self._outbox.close()
            self._receiver.end(self._released.is_set())

    async def _read(self) -> None:
        try:
            while True:
                self._inbox.put_nowait(await read_frames(self._websocket))
        except WebSocketException:
            await self._inbox.join()
            raise

    async def _handle(self) -> None:
        while True:
            frames = await self._inbox.get()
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
            self._inbox.task_done()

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
        began = time.monotonic()
        while not self._receiver.close_connections(waited := time.monotonic() - began):  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        self._outbox.send("drain")
        await self._websocket.patiently(self._drained.wait())
        began = time.monotonic() - waited
        while self._receiver.awaits_rooms() and (waited := time.monotonic() - began) < drain_seconds():  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        waits = handover_waits(self._welcome, waited)
        await self._finish_handlers(next(waits))
        self._receiver.prepare_release()
        await self._finish_handlers(next(waits))
        self._receiver.note_release()
        self._outbox.send("release")
        await self._websocket.patiently(self._released.wait())
        await self._finish_handlers(next(waits))
        deadline = time.monotonic() + PASS_ON_WAIT
        while self.is_last and self._receiver.is_passing_on() and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(0.002)

    async def _finish_handlers(self, seconds: float) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=seconds)
        await self._websocket.patiently(self._flush())
