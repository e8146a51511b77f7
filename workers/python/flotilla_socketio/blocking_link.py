"""Keeps one link to the cluster with threads or greenlets. The counterpart of `flotilla_worker.link`."""

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

from websockets.exceptions import WebSocketException

from flotilla_worker.link import NODE_WAIT, RELEASE_WAIT, OpenReceiver
from flotilla_worker.outbox import Outbox
from flotilla_worker.payload import Frame, parse_message, restore_attachments
from flotilla_worker.settings import Nodes, drain_seconds

from .blocking_socket import BlockingWebSocket, open_stream
from .threads import Threads

# A signal handler, or a thread beside greenlets, cannot wake the link. So the link also looks by itself.
POLL_SECONDS = 0.05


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
            nodes.linked()
            stream.socket.settimeout(frames[0][1]["timeout_ms"] / 1000)
            BlockingLink(self, websocket, url, frames).serve()


def read_frames(websocket: BlockingWebSocket) -> list[Frame]:
    count, frames = parse_message(websocket.recv())
    if count:
        restore_attachments(frames, [websocket.recv() for _ in range(count)])
    return frames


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
        self._receiver = uplink.open_receiver(url, frames[0][1], self._outbox)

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
                self._inbox.append(read_frames(self._websocket))
                self._wake()
        except Exception as error:
            self._failure = error if isinstance(error, OSError | WebSocketException) else OSError(repr(error))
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
            self._websocket.send(*messages)

    def _hand_over(self) -> None:
        self._ask("drain", "drained")
        self._work_until(lambda: not self._threads.running, min(RELEASE_WAIT, drain_seconds()))
        self._receiver.prepare_release()
        self._work()
        self._ask("release", "released")
        self._work_until(lambda: not self._threads.running, drain_seconds() - RELEASE_WAIT)

    def _ask(self, request: str, answer: str) -> None:
        self._outbox.send(request)
        if not self._work_until(lambda: answer in self._steps, NODE_WAIT):
            raise TimeoutError(f"the node has not answered {request}")
