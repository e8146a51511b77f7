"""Keeps one link to the cluster with threads or greenlets. The counterpart of `flotilla_worker.link`."""

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

from websockets.exceptions import WebSocketException
from websockets.frames import Frame as WireFrame
from websockets.frames import Opcode

from flotilla_worker.lease import Lease, LeaseExpiredError
from flotilla_worker.link import LEASE_SETTLE, NODE_WAIT, PASS_ON_WAIT, OpenReceiver, handover_waits
from flotilla_worker.outbox import Outbox
from flotilla_worker.payload import Frame, parse_message, restore_attachments
from flotilla_worker.settings import Nodes, drain_seconds

from .blocking_socket import BlockingWebSocket, open_stream
from .threads import Threads

# A signal handler, or a thread beside greenlets, cannot wake the link. So the link also looks by itself.
POLL_SECONDS = 0.05
# The timeout of the socket, after which the reader looks at the lease.
READ_SECONDS = 0.1


class BlockingUplink:
    def __init__(self, eio: Any, threads: Threads, open_receiver: OpenReceiver) -> None:
        self.eio = eio
        self.threads = threads
        self.open_receiver = open_receiver
        self.is_stopping = False

    def serve(self, nodes: Nodes) -> None:
        """Serves until `is_stopping`. Raises `ConfigurationError` for a refusal before the first link."""
        while not self.is_stopping:
            url = nodes.next_url()
            try:
                self._serve_node(nodes, url)
            except (OSError, WebSocketException) as error:
                self.eio.sleep(nodes.failed(url, error))

    def _serve_node(self, nodes: Nodes, url: str) -> None:
        parts = urlsplit(url)
        is_secure = parts.scheme == "wss"
        stream = open_stream(
            self.eio.async_mode, parts.hostname or "", parts.port or (443 if is_secure else 80), is_secure
        )
        websocket = BlockingWebSocket(self.eio, stream, url, nodes.headers)
        with stream.socket:
            stream.socket.settimeout(NODE_WAIT)
            websocket.send(nodes.hello())
            frames = read_frames(websocket)
            nodes.check(frames[0][1])
            nodes.linked()
            BlockingLink(self, websocket, url, frames).serve()


def read_frames(websocket: BlockingWebSocket) -> list[Frame]:
    count, frames = parse_message(websocket.recv())
    if count:
        restore_attachments(frames, [websocket.recv() for _ in range(count)])
    return frames


class Watch:
    """Notices a silent node and the end of the lease, in the thread that reads."""

    def __init__(self, websocket: BlockingWebSocket, welcome: dict[str, Any]) -> None:
        self.lease = Lease()
        self._websocket = websocket
        self._heartbeat, self._timeout_ms = welcome["heartbeat_ms"] / 1000, welcome["timeout_ms"]
        self._silent_reads = 0
        self._read_began = self._answered_at = time.monotonic()

    def note_read(self, frames: list[WireFrame] | None) -> None:
        if frames is None:
            self._note_silence()
        else:
            self._silent_reads = 0
            if not any(frame.fin and frame.opcode is not Opcode.BINARY for frame in frames):
                self._note_partial_read()
        self._read_began = time.monotonic()
        # Frames that go on arriving must not hide the end of the lease.
        seconds = LEASE_SETTLE if self._read_began >= self.lease.ends_at else READ_SECONDS
        if seconds != self._websocket.stream.socket.gettimeout():
            self._websocket.stream.socket.settimeout(seconds)

    def _note_silence(self) -> None:
        # After a pause of the process, bytes may wait. So only a later read that finds nothing ends the lease.
        if self._read_began >= self.lease.ends_at:
            raise LeaseExpiredError
        # Counts reads and reads no clock, so that a pause does not look like a silent node.
        self._silent_reads += 1
        if self._silent_reads * READ_SECONDS * 1000 > self._timeout_ms:
            raise TimeoutError(f"the node was silent for {self._timeout_ms} ms")

    def _note_partial_read(self) -> None:
        self.lease.note_partial_read()
        if time.monotonic() - self._answered_at > self._heartbeat:
            # The node's pings wait behind its large message, so they get an answer in advance.
            self._answered_at = time.monotonic()
            self._websocket.send_pong()


class BlockingLink:
    """One thread reads. The other runs the turns and writes, so no message leaves in the middle of a turn."""

    def __init__(self, uplink: BlockingUplink, websocket: BlockingWebSocket, url: str, frames: list[Frame]) -> None:
        self._uplink = uplink
        self._threads = uplink.threads
        self._websocket = websocket
        self._inbox = deque([frames])
        self._failure: Exception | None = None
        self._steps: set[str] = set()
        self._has_work = uplink.eio.create_event()
        self._native_id = threading.get_native_id()
        self._outbox = Outbox(frames[0][1]["max_message_bytes"], self._wake)
        self._welcome = frames[0][1]
        self._watch = Watch(websocket, self._welcome)
        self._watch.lease.note_frames(frames)
        websocket.on_read = self._watch.note_read
        websocket.stream.socket.settimeout(READ_SECONDS)
        local_host = websocket.stream.socket.getsockname()[0]
        self._receiver = uplink.open_receiver(url, local_host, self._welcome, self._outbox)

    def _wake(self) -> None:
        if self._uplink.eio.async_mode == "threading" or threading.get_native_id() == self._native_id:
            self._has_work.set()

    def serve(self) -> None:
        reader = self._uplink.eio.start_background_task(self._read)
        try:
            self._work_until(lambda: self._uplink.is_stopping or "stopping" in self._steps, float("inf"))
            self._hand_over()
            # The node answers after it has read everything. Closing at once could discard the last message.
            with contextlib.suppress(OSError, WebSocketException):
                self._websocket.send_close()
                deadline = time.monotonic() + NODE_WAIT
                while not self._failure and time.monotonic() < deadline:
                    self._uplink.eio.sleep(0.002)
        finally:
            self._websocket.stream.interrupt()
            reader.join()
            self._outbox.close()
            self._receiver.end("released" in self._steps)
            self._threads.run_turn()

    def _read(self) -> None:
        try:
            while True:
                frames = read_frames(self._websocket)
                self._watch.lease.note_frames(frames)
                self._inbox.append(frames)
                self._wake()
        except Exception as error:
            self._failure = error if isinstance(error, OSError | WebSocketException) else OSError(repr(error))
            # Ends a write that waits for the node.
            self._websocket.stream.interrupt()
            self._wake()

    def _work_until(self, condition: Callable[[], bool], seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while True:
            self._has_work.clear()
            is_met = condition()
            self._work()
            if is_met or time.monotonic() > deadline:
                return is_met
            if not condition():
                self._has_work.wait(POLL_SECONDS)

    def _work(self) -> None:
        """One turn, for all frames that have arrived."""
        if self._failure:
            raise self._failure
        frames = [frame for _ in range(len(self._inbox)) for frame in self._inbox.popleft()]
        for frame in frames:
            if frame[0] in ("stopping", "drained", "released"):
                self._steps.add(frame[0])
            else:
                self._receiver.receive(frame)
        self._threads.run_turn()
        self._receiver.save_data()
        if messages := self._outbox.take_messages(len(frames)):
            try:
                self._websocket.send(*messages)
            except OSError as error:
                raise self._failure or error from None

    def _hand_over(self) -> None:
        began = time.monotonic()
        while not self._receiver.close_connections(waited := time.monotonic() - began):
            self._work_until(lambda: False, 0.005)
        self._ask("drain", "drained")
        began = time.monotonic() - waited
        while self._receiver.awaits_rooms() and (waited := time.monotonic() - began) < drain_seconds():
            self._work_until(lambda: not self._receiver.awaits_rooms(), 0.005)
        waits = handover_waits(self._welcome, waited)
        self._finish_handlers(next(waits))
        self._receiver.prepare_release()
        # Starts the handlers of `disconnect`.
        self._work()
        self._finish_handlers(next(waits))
        self._receiver.note_release()
        self._ask("release", "released")
        self._finish_handlers(next(waits))
        if self._uplink.is_stopping:
            self._work_until(lambda: not self._receiver.is_passing_on(), PASS_ON_WAIT)

    def _finish_handlers(self, seconds: float) -> None:
        self._work_until(lambda: not self._threads.running, seconds)

    def _ask(self, request: str, answer: str) -> None:
        self._outbox.send(request)
        # Returns when the request and all before it are written, however long that takes.
        self._work()
        before = None
        while before != (before := self._watch.lease.partial_reads):
            if self._work_until(lambda: answer in self._steps, NODE_WAIT):
                return
        raise TimeoutError(f"the node has not answered {request}")
