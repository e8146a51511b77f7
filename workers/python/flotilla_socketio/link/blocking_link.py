"""Keeps one link to the cluster with threads or greenlets. The counterpart of `flotilla_worker.link.link`."""

import contextlib
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from websockets.exceptions import WebSocketException
from websockets.frames import Frame as WireFrame
from websockets.frames import Opcode
from websockets.uri import parse_uri

from flotilla_worker.link.death_check import CHECK_WAIT, DeathCheck, is_check_response
from flotilla_worker.link.frames import Frame
from flotilla_worker.link.link_core import LinkCore, Node, OpenReceiver, ends_move
from flotilla_worker.link.outbox import Message
from flotilla_worker.link.payload import parse_message, restore_attachments
from flotilla_worker.process import forks
from flotilla_worker.settings import (
    DIAL_WAIT,
    MOVE_PAUSE,
    NODE_WAIT,
    PROBE_PAUSE,
    Nodes,
    further_addresses,
    is_unavailable,
)

from ..sockets.threads import Threads
from .blocking_socket import BlockingWebSocket, open_stream, resolve

# A signal handler, or a thread beside greenlets, cannot wake the link. So the link also looks by itself.
POLL_SECONDS = 0.05
# After a slow turn, the link pauses for this share of the turn's time.
IDLE_SHARE = 0.01
# The timeout of the socket, after which the reader looks at the lease.
READ_SECONDS = 0.1
# An emit is overdue if its greenlet has kept the reader from running for so many seconds since an earlier emit.
# python-socketio never switches in an emit, so a short loop over shared state must not either. A lease lasts 3 s.
OVERDUE_SECONDS = 1
# How long a join waits for the thread of the link to finish a write.
WRITE_WAIT_SECONDS = 0.02
# Any long time will do for a greenlet that sleeps for ever.
PARKED_SECONDS = 3600


class Dialled(NamedTuple):
    websocket: BlockingWebSocket
    node: Node
    # The first message, which begins with `welcome`.
    frames: list[Frame]


def park_in_child(eio: Any, pid: int) -> None:
    """Never returns in a forked child of the process `pid`.

    Greenlets survive a fork. Those of the link would run the `disconnect` handlers of the parent's sockets, and dial.
    """
    while os.getpid() != pid:
        eio.sleep(PARKED_SECONDS)


def dial(eio: Any, nodes: Nodes, url: str, ticket: str | None = None) -> Dialled:
    """With the `ticket` of a move, the node must continue the present link."""
    for dials in range(1, forks.MAX_DIALS + 1):
        fork_steps = forks.steps()
        websocket = open_websocket(eio, url, nodes.headers, nodes.dial_seconds)
        if fork_steps == forks.steps() or dials == forks.MAX_DIALS:
            break
        websocket.stream.socket.close()
    stream = websocket.stream
    try:
        stream.socket.settimeout(NODE_WAIT)
        websocket.send(nodes.hello(url, ticket))
        frames = read_frames(websocket)
        if frames[0][0] == "settings":
            websocket.send(nodes.answer_settings(frames[0][1]))
            frames = read_frames(websocket)
        welcome = frames[0][1] if frames[0][0] == "welcome" else {}
        nodes.check(welcome, ticket)
        return Dialled(websocket, Node(url, stream.socket.getsockname()[0], welcome), frames)
    except BaseException:
        stream.socket.close()
        raise


def open_websocket(eio: Any, url: str, headers: dict[str, str], seconds: float) -> BlockingWebSocket:
    """Each address of the host gets `seconds`."""

    def attempt(address: str | None = None) -> BlockingWebSocket:
        park_in_child(eio, pid)
        stream = open_stream(eio.async_mode, uri.host, uri.port, uri.secure, seconds, address)
        park_in_child(eio, pid)
        return BlockingWebSocket(eio, stream, url, headers, seconds)

    uri = parse_uri(url)
    pid = os.getpid()
    try:
        return attempt()
    except (OSError, WebSocketException) as error:
        for address in further_addresses(resolve(eio.async_mode, uri.host, uri.port)) if is_unavailable(error) else ():
            try:
                return attempt(address)
            except (OSError, WebSocketException) as further:
                if is_check_response(further):
                    raise
        raise


def read_frames(websocket: BlockingWebSocket) -> list[Frame]:
    count, frames = parse_message(websocket.recv())
    if count:
        restore_attachments(frames, [websocket.recv() for _ in range(count)])
    return frames


def close(websocket: BlockingWebSocket) -> None:
    """Waits for the node's close frame. No other thread may use the WebSocket."""
    websocket.on_read = None
    with websocket.stream.socket, contextlib.suppress(OSError, WebSocketException):
        websocket.stream.socket.settimeout(NODE_WAIT)
        websocket.send_close()
        websocket.recv()


class BlockingUplink:
    def __init__(self, eio: Any, threads: Threads, open_receiver: OpenReceiver) -> None:
        self.eio = eio
        self.threads = threads
        self.open_receiver = open_receiver
        self.is_stopping = False
        self.is_exiting = False
        # The time of the first emit since the reader has last run.
        self.emitted_at: float | None = None
        self._native_id: int | None = None

    def note_emit(self) -> bool:
        """For greenlets. Returns whether this emit is overdue."""
        now = time.monotonic()
        if (emitted_at := self.emitted_at) is None:
            self.emitted_at = now
            return False
        return now - emitted_at > OVERDUE_SECONDS and threading.get_native_id() == self._native_id

    @property
    def running_handlers(self) -> int:
        return self.threads.running

    @property
    def submitted_jobs(self) -> int:
        return self.threads.submitted_jobs

    @property
    def started_jobs(self) -> int:
        return self.threads.started_jobs

    def calling_job(self) -> int:
        return self.threads.calling_job()

    def serve(self, nodes: Nodes) -> None:
        """Serves until `is_stopping`. Raises `ConfigurationError` for a refusal before the first link."""
        self._native_id = threading.get_native_id()
        pid = os.getpid()
        # The link of an earlier start may still linger.
        while self.threads.link and self.threads.link.has_handed_over:
            self.eio.sleep(POLL_SECONDS)
        while not self.is_stopping:
            park_in_child(self.eio, pid)
            self.threads.deadlocks.ticks += 1
            try:
                dialled = dial(self.eio, nodes, nodes.next_url())
                nodes.linked()
                BlockingLink(self, nodes, dialled).serve()
            except (OSError, WebSocketException) as error:
                self.eio.sleep(nodes.failed(error))
        for url in nodes.urls_to_ask():
            try:
                websocket = open_websocket(self.eio, url, nodes.headers, DIAL_WAIT)
            except (OSError, WebSocketException) as error:
                nodes.note_response(url, error)
            else:
                websocket.stream.socket.close()
                nodes.takeover.last_tenure.note_accepted_dial(url, websocket.tenure)


class BlockingLink:
    """One thread reads. The other runs the turns and writes. Greenlets that block it also write."""

    def __init__(self, uplink: BlockingUplink, nodes: Nodes, dialled: Dialled) -> None:
        self._uplink = uplink
        uplink.emitted_at = None
        self._eio = uplink.eio
        self._threads = uplink.threads
        self._nodes = nodes
        # These differ only during a move.
        self._reading = self._writing = dialled.websocket
        self._inbox = deque[list[Frame]]()
        # The result of the dials for a move. `None` if all have failed.
        self._arrivals = deque[Dialled | None]()
        self._failure: Exception | None = None
        self._has_ended = False
        self._is_lingering = False
        self._is_writing = False
        # After the handover, each thread writes its own calls. A signal handler can interrupt that.
        self._write_lock = threading.RLock()
        self._has_work = uplink.eio.create_event()
        self._native_id = threading.get_native_id()
        self._pid = os.getpid()
        self._read_began = time.monotonic()
        self._core = LinkCore(uplink, nodes, dialled.node, self._note_output, time.monotonic)
        self._watch(dialled.websocket)
        self._note_frames(dialled.frames)
        self._threads.link = self

    def _wake(self) -> None:
        if self._eio.async_mode == "threading" or threading.get_native_id() == self._native_id:
            self._has_work.set()

    def _note_output(self) -> None:
        if self._is_lingering and (self._eio.async_mode == "threading" or threading.get_native_id() == self._native_id):
            self.write_at_once()
        self._wake()

    @property
    def has_handed_over(self) -> bool:
        return self._core.is_lingering

    @property
    def has_unsent(self) -> bool:
        return self._writing.has_unsent or self._core.has_output

    def serve(self) -> None:
        reader = self._eio.start_background_task(self._read)
        try:
            self._work_until(lambda: self._core.is_leaving, float("inf"))
            for wait in self._core.hand_over():
                self._work()
                self._work_until(wait.is_over, wait.seconds)
            if not self._core.should_linger:
                return self._close()
            self._core.linger()
            self._work()
            self._eio.start_background_task(self._linger, reader)
            self._is_lingering = True
        except (OSError, WebSocketException):
            park_in_child(self._eio, self._pid)
            self._has_ended = True
            self._core.receive(self._take_frames())
            self._core.drop_backlog()
            raise
        finally:
            if not self._is_lingering:
                self._end(reader)

    def _linger(self, reader: Any) -> None:
        """Neither a greenlet nor a thread of python-engineio delays the exit."""
        try:
            self._work_until(lambda: not self._core.should_linger, float("inf"))
            self._close()
        except (OSError, WebSocketException):
            self._core.note_failure()
        self._end(reader)

    def _close(self) -> None:
        """The node answers after it has read everything. Closing at once could discard the last message."""
        self._is_lingering = False
        with contextlib.suppress(OSError, WebSocketException):
            self._writing.send_close()
            deadline = time.monotonic() + NODE_WAIT
            while not self._failure and time.monotonic() < deadline:
                self._eio.sleep(0.002)

    def _end(self, reader: Any) -> None:
        self._has_ended = True
        self._interrupt()
        reader.join()
        self._core.end()
        self._threads.run_turn()
        self._threads.link = None
        self._drop_arrivals()
        self._reading.stream.socket.close()
        self._writing.stream.socket.close()
        while self._core.delays_next_link:
            self._eio.sleep(POLL_SECONDS)
            self._threads.run_turn()

    def _interrupt(self) -> None:
        """Ends a read or a write that waits for a node."""
        self._reading.stream.interrupt()
        self._writing.stream.interrupt()

    def _watch(self, websocket: BlockingWebSocket) -> None:
        websocket.on_read = self._note_read
        websocket.stream.socket.settimeout(READ_SECONDS)

    def _note_frames(self, frames: list[Frame]) -> None:
        self._core.liveness.note_frames(frames, time.monotonic())
        self._inbox.append(frames)
        self._wake()

    def _take_frames(self) -> list[Frame]:
        return [frame for _ in range(len(self._inbox)) for frame in self._inbox.popleft()]

    def _read(self) -> None:
        try:
            while True:
                self._note_frames(frames := read_frames(self._reading))
                if self._reading is not self._writing and ends_move(frames):
                    self._eio.start_background_task(close, self._reading)
                    self._reading = self._writing
        except Exception as error:
            self._failure = error if isinstance(error, OSError | WebSocketException) else OSError(repr(error))
            self._interrupt()
            self._wake()

    def _note_read(self, frames: list[WireFrame] | None) -> None:
        liveness, socket = self._core.liveness, self._reading.stream.socket
        self._core.look()
        self._threads.deadlocks.ticks += 1
        self._uplink.emitted_at = None
        if frames is None:
            liveness.note_silence(self._read_began, socket.gettimeout() or 0)
            if liveness.starts_probe():
                self._eio.start_background_task(self._probe, liveness.reads)
        else:
            is_partial = not any(frame.fin and frame.opcode is not Opcode.BINARY for frame in frames)
            if liveness.note_read(is_partial, time.monotonic()):
                self._reading.send_pong()
        self._read_began = time.monotonic()
        if check := liveness.due_death_check(self._read_began):
            self._eio.start_background_task(self._check_death, check)
        # Frames that go on arriving must not hide the end of the lease.
        if (seconds := liveness.poll_seconds(self._read_began, READ_SECONDS)) != socket.gettimeout():
            socket.settimeout(seconds)

    def _check_death(self, check: DeathCheck) -> None:
        for url in check.urls(self._nodes.other_urls()):
            park_in_child(self._eio, self._pid)
            if self._has_ended:
                return
            try:
                open_websocket(self._eio, url, self._nodes.headers, CHECK_WAIT).stream.socket.close()
            except (OSError, WebSocketException) as error:
                check.note_response(error)
            self._eio.sleep(PROBE_PAUSE)

    def _probe(self, reads: int) -> None:
        """Looks for a node that responds, as long as the linked one stays silent."""
        for url in self._nodes.other_urls():
            park_in_child(self._eio, self._pid)
            if self._has_ended or reads != self._core.liveness.reads:
                return
            with contextlib.suppress(OSError, WebSocketException):
                open_websocket(self._eio, url, self._nodes.headers, DIAL_WAIT).stream.socket.close()
                self._nodes.first_choice = url
                return self._core.liveness.note_other_node(reads)
            self._eio.sleep(PROBE_PAUSE)

    def _work_until(self, condition: Callable[[], bool], seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while True:
            self._has_work.clear()
            is_met = condition()
            began = time.monotonic()
            self._work()
            if is_met or time.monotonic() > deadline:
                return
            if not self._core.has_frames and not condition():
                self._has_work.wait(POLL_SECONDS)
            elif (seconds := time.monotonic() - began) > POLL_SECONDS:
                # gevent rarely looks at its sockets while greenlets are ready. A node that stops cannot wait for that.
                self._eio.sleep(min(seconds * IDLE_SHARE, POLL_SECONDS))

    def _work(self) -> None:
        """One turn."""
        park_in_child(self._eio, self._pid)
        if self._failure:
            raise self._failure
        if (ticket := self._core.receive(self._take_frames())) is not None:
            self._eio.start_background_task(self._dial_for_move, ticket)
        if self._reading.has_close_frame:
            self._core.note_close_frame()
        self._core.begin_turn()
        self._threads.run_turn()
        with self._write_lock:
            self._core.end_turn()
        self._flush()
        if self._arrivals:
            self._switch(self._arrivals.popleft())

    def report_progress(self) -> None:
        if self._core.needs_report():
            self._uplink.emitted_at = None
            self.write_at_once(with_pong=True)

    def _flush(self) -> None:
        with self._write_lock:
            if not self._is_writing:
                self._write(self._writing, self._core.take_messages())

    def write_at_once(self, with_pong: bool = False, holds_done: bool = False) -> None:
        if self._eio.async_mode == "threading":
            # The reader notices the failure, too.
            with contextlib.suppress(OSError, WebSocketException):
                self._flush()
        elif not self._is_writing and not self._has_ended:
            messages = () if self._writing.has_unsent else self._core.take_early_messages(holds_done)
            self._writing.send_at_once([part for message in messages for part in message], with_pong)

    def write_calls(self) -> None:
        """For the thread of a handler. What it cannot write, the thread of the link writes."""
        if self._has_ended or self._writing.has_unsent or not self._write_lock.acquire(timeout=WRITE_WAIT_SECONDS):
            return
        try:
            if not self._is_writing:
                self._writing.try_send([part for message in self._core.take_calls() for part in message])
        finally:
            self._write_lock.release()

    def _write(self, websocket: BlockingWebSocket, messages: Iterable[Message]) -> None:
        self._is_writing = True
        try:
            if websocket.has_unsent:
                websocket.send()
            for message in messages:
                websocket.send(*message)
        except (OSError, WebSocketException) as error:
            raise self._failure or error from None
        finally:
            self._is_writing = False

    def _dial_for_move(self, ticket: str) -> None:
        dialled = None
        try:
            for url in self._nodes.urls_for_move(self._core.is_return):
                park_in_child(self._eio, self._pid)
                if dialled or self._has_ended or self._core.is_leaving:
                    break
                try:
                    dialled = dial(self._eio, self._nodes, url, ticket)
                except (OSError, WebSocketException):
                    self._eio.sleep(MOVE_PAUSE)
        finally:
            self._arrivals.append(dialled)
            self._wake()
            if self._has_ended:
                self._drop_arrivals()

    def _switch(self, dialled: Dialled | None) -> None:
        if not dialled:
            self._core.stay()
        elif messages := self._core.switch(dialled.node):
            self._watch(dialled.websocket)
            previous, self._writing = self._writing, dialled.websocket
            self._write(previous, messages)
        else:
            dialled.websocket.stream.socket.close()

    def _drop_arrivals(self) -> None:
        with contextlib.suppress(IndexError):
            if dialled := self._arrivals.popleft():
                dialled.websocket.stream.socket.close()
