"""Keeps one link to the cluster with asyncio: dials, reads, writes and waits. `link_core.py` makes the decisions."""

import asyncio
import contextlib
import contextvars
import os
import socket
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Any, NamedTuple, TypeVar

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import WebSocketException
from websockets.frames import Opcode
from websockets.protocol import State
from websockets.uri import parse_uri

from ..process import forks
from ..settings import DIAL_WAIT, MOVE_PAUSE, NODE_WAIT, PROBE_PAUSE, Nodes, further_addresses, is_unavailable
from .death_check import CHECK_WAIT, DeathCheck, is_check_response
from .frames import Frame
from .link_core import LinkCore, Node, OpenReceiver, ends_move
from .liveness import LEASE_SETTLE, Liveness
from .outbox import Message
from .payload import parse_message, restore_attachments

T = TypeVar("T")

# Seconds between two looks at the node's silence, and at a step of the handover.
WATCH_INTERVAL, HANDOVER_INTERVAL = 0.25, 0.002


class WatchedConnection(ClientConnection):
    """Reports each read. The library's own ping cannot notice a silent node, while it waits behind unsent data."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        # Set while the link reads this connection.
        self.liveness: Liveness | None = None
        # Whether the current read has completed a text message or a ping.
        self._has_completed = False
        self._is_writing = False
        self.unread_messages = 0
        # Called after each read, and when the connection has ended.
        self.on_input: Callable[[], None] = lambda: None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        forks.keep_from_children(transport.get_extra_info("socket"))
        super().connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.on_input()

    def data_received(self, data: bytes) -> None:
        self._has_completed = False
        super().data_received(data)
        if self.liveness and self.liveness.note_read(not self._has_completed, time.monotonic()):
            self.send_pong()
        self.on_input()

    def send_pong(self) -> None:
        if self.is_open:
            self.protocol.send_pong(b"")
            self.send_data()

    def process_event(self, event: Any) -> None:
        self._has_completed |= getattr(event, "fin", True) and getattr(event, "opcode", None) is not Opcode.BINARY
        self.unread_messages += getattr(event, "opcode", None) is Opcode.TEXT
        super().process_event(event)

    @property
    def is_open(self) -> bool:
        return self.protocol.state is State.OPEN and not self.transport.is_closing()

    @property
    def is_ready(self) -> bool:
        """Whether `write_at_once` would keep the order of messages, and would not pile them up."""
        return self.is_open and not self._is_writing and not self.unsent_bytes

    @property
    def unsent_bytes(self) -> int:
        return 0 if self.transport.is_closing() else self.transport.get_write_buffer_size()

    async def read_frames(self) -> list[Frame]:
        count, frames = parse_message(await self.recv())
        self.unread_messages -= 1
        if count:
            restore_attachments(frames, [await self.recv() for _ in range(count)])
        return frames

    async def write_messages(self, messages: Iterable[Message]) -> None:
        self._is_writing = True
        for message in messages:
            for part in message:
                await self.send(part)
        self._is_writing = False

    def write_at_once(self, messages: Iterable[Message]) -> None:
        for message in messages:
            for part in message:
                if isinstance(part, str):
                    self.protocol.send_text(part.encode())
                else:
                    self.protocol.send_binary(part)
        self.send_data()


class Dialled(NamedTuple):
    websocket: WatchedConnection
    node: Node
    # The first message, which begins with `welcome`.
    frames: list[Frame]


async def ask_for_tenure(nodes: Nodes, url: str) -> None:
    try:
        websocket = await open_websocket(url, nodes.headers, DIAL_WAIT)
    except (OSError, WebSocketException) as error:
        nodes.note_response(url, error)
    else:
        websocket.transport.abort()
        tenure = websocket.response.headers.get("flotilla-tenure") if websocket.response else None
        nodes.takeover.last_tenure.note_accepted_dial(url, tenure)


async def dial(nodes: Nodes, url: str, ticket: str | None = None) -> Dialled:
    """With the `ticket` of a move, the node must continue the present link."""
    for dials in range(1, forks.MAX_DIALS + 1):
        fork_steps = forks.steps()
        websocket = await open_websocket(url, nodes.headers, nodes.dial_seconds)
        if fork_steps == forks.steps() or dials == forks.MAX_DIALS:
            break
        websocket.transport.abort()
    try:
        await websocket.send(nodes.hello(url, ticket))
        frames = await in_time(websocket.read_frames(), NODE_WAIT)
        if frames[0][0] == "settings":
            await websocket.send(nodes.answer_settings(frames[0][1]))
            frames = await in_time(websocket.read_frames(), NODE_WAIT)
        welcome = frames[0][1] if frames[0][0] == "welcome" else {}
        nodes.check(welcome, ticket)
    except BaseException as error:
        if isinstance(error, TimeoutError | asyncio.CancelledError):
            websocket.transport.abort()
        await websocket.close()
        raise
    return Dialled(websocket, Node(url, websocket.local_address[0], welcome), frames)


async def in_time(work: Awaitable[T], seconds: float) -> T:
    try:
        async with asyncio.timeout(seconds):
            return await work
    except TimeoutError:
        raise TimeoutError(f"the node has not responded in {seconds:.0f} s") from None


async def open_websocket(url: str, headers: dict[str, str], seconds: float) -> WatchedConnection:
    """Each address of the host gets `seconds`."""

    async def attempt(**address: Any) -> WatchedConnection:
        websocket = await connect(
            url,
            additional_headers=headers,
            compression=None,
            max_size=None,
            proxy=None,
            open_timeout=None,
            ping_interval=None,
            # Below this limit, uvloop may keep the bytes until the next iteration of the loop.
            write_limit=1,
            create_connection=WatchedConnection,
            **address,
        )
        assert isinstance(websocket, WatchedConnection)
        return websocket

    uri = parse_uri(url)
    began = time.monotonic()
    resolving = asyncio.get_running_loop().getaddrinfo(uri.host, uri.port, type=socket.SOCK_STREAM)
    found = await in_time(resolving, NODE_WAIT)
    try:
        # The library resolves the name again, and follows redirects only if it chooses the address itself.
        return await in_time(attempt(), seconds + time.monotonic() - began)
    except (OSError, WebSocketException) as error:
        for host in further_addresses(found) if is_unavailable(error) else ():
            try:
                return await in_time(attempt(host=host, port=uri.port), seconds)
            except (OSError, WebSocketException, ValueError) as further:
                if is_check_response(further):
                    raise
        raise


class Uplink:
    """The links of one worker, one after the other, and the tasks of its handlers."""

    def __init__(self, open_receiver: OpenReceiver) -> None:
        self.open_receiver = open_receiver
        self.submitted_jobs = 0
        self.started_jobs = 0
        self.is_exiting = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._last_started: asyncio.Task[None] | None = None
        self._link: Link | None = None
        self._is_stopping = False
        self._has_stopped = False
        self._exit: SystemExit | None = None

    @property
    def is_stopping(self) -> bool:
        return self._is_stopping

    @property
    def running_handlers(self) -> int:
        return len(self._tasks)

    @property
    def has_unsent(self) -> bool:
        return self._link is not None and self._link.has_unsent

    def spawn(self, work: Coroutine[Any, Any, None], context: contextvars.Context | None = None) -> None:
        """Runs a handler. A handover waits for it."""
        self.submitted_jobs += 1
        task = asyncio.create_task(self._run(work, self.submitted_jobs), context=context)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _run(self, work: Coroutine[Any, Any, None], number: int) -> None:
        # Handlers can compute before their first wait, and after their last one.
        self._report_progress()
        self.started_jobs = number
        self._last_started = asyncio.current_task()
        try:
            await work
        except SystemExit as request:
            # After the handover, a signal ends the process from within any handler that still blocks.
            if self._has_stopped:
                raise
            # Without its `done`, the event would also end the next worker.
            self._exit = request
            self.stop()
        finally:
            self._last_started = None
        self._report_progress()

    def calling_job(self) -> int:
        """A job that has waited continues only after its turn, so the last one that has started is enough."""
        try:
            return self.started_jobs if self._last_started and self._last_started is asyncio.current_task() else 0
        except RuntimeError:  # The caller is another thread.
            return 0

    def write_at_once(self, holds_done: bool = False) -> None:
        if self._link:
            self._link.write_at_once(holds_done=holds_done)

    def _report_progress(self) -> None:
        if self._link and self._link.core.needs_report():
            self._link.write_at_once(with_pong=True)

    def stop(self, is_exiting: bool = False) -> None:
        self.is_exiting |= is_exiting
        self._is_stopping = True
        if self._link:
            self._link.leaving.set()

    def reset(self) -> None:
        """Lets `serve` run again after it has returned."""
        if self._link:
            self._link.end_lingering()
        self.is_exiting = False
        self._link, self._exit, self._is_stopping = None, None, False
        self._has_stopped = False

    async def serve(self, nodes: Nodes) -> None:
        """Serves until `stop`. Raises `ConfigurationError` if the nodes refuse the worker before its first link."""
        # A forked child that goes on running the parent's loop must not become a second worker.
        pid = os.getpid()
        while not self._is_stopping and os.getpid() == pid:
            failure = None
            try:
                await self._serve_node(nodes)
            except* (OSError, WebSocketException) as errors:
                failure = errors.exceptions[0]
            if failure:
                await asyncio.sleep(nodes.failed(failure))
            while self._link and self._link.core.delays_next_link:  # noqa: ASYNC110
                await asyncio.sleep(HANDOVER_INTERVAL)
        if os.getpid() == pid and (urls := nodes.urls_to_ask()):
            await asyncio.gather(*(ask_for_tenure(nodes, url) for url in urls))
        self._has_stopped = True
        if self._exit:
            raise self._exit

    async def _serve_node(self, nodes: Nodes) -> None:
        dialled = await dial(nodes, nodes.next_url())
        try:
            if not self._is_stopping:
                nodes.linked()
                self._link = Link(self, nodes, dialled)
                await self._link.serve()
        finally:
            if not (self._link and self._link.core.is_lingering):
                await dialled.websocket.close()


class Link:
    """From a `welcome` to the handover. A move replaces its WebSocket."""

    def __init__(self, uplink: Uplink, nodes: Nodes, dialled: Dialled) -> None:
        self.leaving = asyncio.Event()
        self._nodes = nodes
        # These differ only during a move.
        self._reading = self._writing = dialled.websocket
        self._first_frames = dialled.frames
        self._has_frames = asyncio.Event()
        self._loop, self._thread = asyncio.get_running_loop(), threading.get_ident()
        self._group = asyncio.TaskGroup()
        self._tasks: set[asyncio.Task[None]] = set()
        self._has_work = asyncio.Event()
        # Held during a turn, so that its effects are not sent without its `done`.
        self._turn = asyncio.Lock()
        self._is_lingering = False
        # Looks for the next node during a move.
        self._search: asyncio.Task[None] | None = None
        self.core = LinkCore(uplink, nodes, dialled.node, self._wake, time.monotonic)
        self._reading.liveness = self.core.liveness

    def _wake(self) -> None:
        if self._is_lingering:
            return self._write_last_calls()
        if threading.get_ident() == self._thread:
            return self._has_work.set()
        with contextlib.suppress(RuntimeError):  # The loop has closed.
            self._loop.call_soon_threadsafe(self._has_work.set)

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._group.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def serve(self) -> None:
        try:
            async with self._group:
                for work in (self._read(), self._handle(), self._write(), self._watch()):
                    self._start(work)
                await self.leaving.wait()
                await self._hand_over()
                async with self._turn:
                    for task in self._tasks:
                        task.cancel()
            if self.core.should_linger:
                self._linger()
        except Exception:
            # A silent node would not respond to a close frame.
            self._writing.transport.abort()
            self.core.drop_backlog()
            raise
        finally:
            if not self.core.is_lingering:
                self.core.end()
                if self._reading is not self._writing:
                    self._reading.transport.abort()
                await self._writing.close()

    def _linger(self) -> None:
        """Keeps no task, because an application may cancel all tasks at its end, or wait for them."""
        self._is_lingering = True
        self._tasks.clear()
        self.core.linger()
        self._writing.on_input = self._note_last_input
        self._note_last_input()

    @property
    def has_unsent(self) -> bool:
        return self._writing.unsent_bytes > 0

    def _write_last_calls(self) -> None:
        if threading.get_ident() != self._thread and self._loop.is_running():
            self._loop.call_soon_threadsafe(self._write_last_calls)
        elif not self._writing.is_open:
            self.core.close_outbox()
        else:
            try:
                self._writing.write_at_once(self.core.take_messages())
            except RuntimeError:  # The loop has closed.
                self.core.close_outbox()

    def _note_last_input(self) -> None:
        if not self._writing.is_open:
            if self._is_lingering:
                self.core.note_failure()
            self.end_lingering()
        elif (self._writing.unread_messages or self.core.has_frames) and all(task.done() for task in self._tasks):
            self._tasks = {self._loop.create_task(self._read_answers())}

    async def _read_answers(self) -> None:
        with contextlib.suppress(WebSocketException):
            while self._writing.unread_messages or self.core.has_frames:
                if not self.core.has_frames:
                    self.core.receive(await self._writing.read_frames())
                self.core.begin_turn()
                self.core.end_turn()
        self._write_last_calls()
        if not self.core.should_linger:
            self.end_lingering()

    def end_lingering(self) -> None:
        if self._is_lingering:
            self._is_lingering = False
            self.core.end()
            with contextlib.suppress(RuntimeError):  # The loop has closed.
                self._writing.transport.close()

    def _note_frames(self, frames: list[Frame]) -> None:
        self.core.liveness.note_frames(frames, time.monotonic())
        if (ticket := self.core.receive(frames)) is not None:
            self._search = self._start(self._move(ticket))
        self._has_frames.set()

    async def _read(self) -> None:
        self._note_frames(self._first_frames)
        try:
            while True:
                self._note_frames(frames := await self._reading.read_frames())
                if self._reading is not self._writing and ends_move(frames):
                    self._leave_previous_node()
        except WebSocketException:
            if self._reading is not self._writing:
                # The next node reads nothing yet, so a write can hold up the inbox.
                self._writing.transport.abort()
            while self._has_frames.is_set():  # noqa: ASYNC110
                await asyncio.sleep(0)
            raise

    def _leave_previous_node(self) -> None:
        previous, self._reading = self._reading, self._writing
        previous.liveness = None
        self._reading.liveness = self.core.liveness
        self._start(close(previous))

    async def _watch(self) -> None:
        liveness = self.core.liveness
        while True:
            began = time.monotonic()
            reads = liveness.reads
            unsent = self._writing.unsent_bytes
            seconds = liveness.poll_seconds(began, WATCH_INTERVAL)
            await asyncio.sleep(seconds)
            if began >= liveness.lease.ends_at:
                # In uvloop, a timer that is overdue can run before the poll.
                await asyncio.sleep(LEASE_SETTLE)
            self.core.look()
            self._has_work.set()
            if reads == liveness.reads:
                liveness.note_silence(began, seconds, has_written=self._writing.unsent_bytes < unsent)
                if liveness.starts_probe():
                    self._start(self._probe(reads))
            if check := liveness.due_death_check(time.monotonic()):
                self._start(self._check_death(check))

    async def _check_death(self, check: DeathCheck) -> None:
        for url in check.urls(self._nodes.other_urls()):
            try:
                (await open_websocket(url, self._nodes.headers, CHECK_WAIT)).transport.abort()
            except (OSError, WebSocketException) as error:
                check.note_response(error)
            await asyncio.sleep(PROBE_PAUSE)

    async def _probe(self, reads: int) -> None:
        """Looks for a node that responds, as long as the linked one stays silent."""
        for url in self._nodes.other_urls():
            if reads != self.core.liveness.reads:
                return
            with contextlib.suppress(OSError, WebSocketException):
                (await open_websocket(url, self._nodes.headers, DIAL_WAIT)).transport.abort()
                self._nodes.first_choice = url
                return self.core.liveness.note_other_node(reads)
            await asyncio.sleep(PROBE_PAUSE)

    async def _handle(self) -> None:
        while await self._has_frames.wait():
            async with self._turn:
                if self._reading.protocol.close_rcvd:
                    self.core.note_close_frame()
                self.core.begin_turn()
                if self.core.is_leaving:
                    self.leaving.set()
                # Lets each new handler run up to its first wait.
                await asyncio.sleep(0)
                self.core.end_turn()
                self._has_work.set()
            if self._nodes.outbound.is_fenced:
                await self._flush()
            if not self.core.has_frames:
                self._has_frames.clear()
            elif self._search and not self._search.done() and not self.core.is_return:
                # A dial needs many iterations of the loop, and each would wait for a turn. So it gets half of the time.
                await asyncio.wait([self._search], timeout=self.core.turn_seconds)

    def write_at_once(self, with_pong: bool = False, holds_done: bool = False) -> None:
        """Writes the effects so far, and `done` for the handlers that have started. No other task runs meanwhile."""
        if threading.get_ident() == self._thread and self._writing.is_ready:
            self._writing.write_at_once(self.core.take_early_messages(holds_done))
            if with_pong:
                self._writing.send_pong()

    async def _write(self) -> None:
        while await self._has_work.wait():
            await self._flush()

    async def _flush(self) -> None:
        async with self._turn:
            self._has_work.clear()
            await self._writing.write_messages(self.core.take_messages())

    async def _move(self, ticket: str) -> None:
        for url in self._nodes.urls_for_move(self.core.is_return):
            if self.core.is_leaving:
                break
            try:
                dialled = await dial(self._nodes, url, ticket)
            except (OSError, WebSocketException):
                await asyncio.sleep(MOVE_PAUSE)
            else:
                return await self._switch(dialled)
        self.core.stay()

    async def _switch(self, dialled: Dialled) -> None:
        try:
            async with self._turn:
                if messages := self.core.switch(dialled.node):
                    previous, self._writing = self._writing, dialled.websocket
                    await previous.write_messages(messages)
        finally:
            if self._writing is not dialled.websocket:
                dialled.websocket.transport.abort()

    async def _hand_over(self) -> None:
        for wait in self.core.hand_over():
            await self._flush_patiently()
            deadline = time.monotonic() + wait.seconds
            while not wait.is_over() and time.monotonic() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(HANDOVER_INTERVAL)
            await self._flush_patiently()

    async def _flush_patiently(self) -> None:
        """Raises `TimeoutError` after `NODE_WAIT` in which the link has made no progress, in either direction."""
        flush = asyncio.create_task(self._flush())
        before = None
        try:
            while before != (before := (self.core.progress, self._writing.unsent_bytes)):
                if (await asyncio.wait([flush], timeout=NODE_WAIT))[0]:
                    return flush.result()
            raise TimeoutError("the node has not read the worker's data in time")
        finally:
            flush.cancel()


async def close(websocket: WatchedConnection) -> None:
    """Also ends the connection if the caller is cancelled."""
    try:
        await websocket.close()
    finally:
        websocket.transport.abort()
