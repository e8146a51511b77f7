"""A blocking WebSocket client for threads, gevent and eventlet, with or without monkey patching."""

import contextlib
import importlib
import socket
from collections import deque
from collections.abc import Iterator
from typing import Any

from websockets.client import ClientProtocol
from websockets.exceptions import ConnectionClosedError
from websockets.frames import Frame, Opcode
from websockets.protocol import State
from websockets.uri import parse_uri

from flotilla_worker.link import NODE_WAIT

# The package that has `socket` and `ssl`, for each `async_mode`.
PACKAGES = {"gevent": "gevent.", "gevent_uwsgi": "gevent.", "eventlet": "eventlet.green."}


class Stream:
    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection

    def read(self) -> bytes:
        return self.socket.recv(2**16)

    def interrupt(self) -> None:
        """Ends a `read` in another thread."""
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)


def open_stream(async_mode: str, host: str, port: int, is_secure: bool) -> Stream:
    package = PACKAGES.get(async_mode, "")
    connection = importlib.import_module(f"{package}socket").create_connection((host, port), NODE_WAIT)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if is_secure:
        ssl = importlib.import_module(f"{package}ssl")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_default_certs()
        connection = context.wrap_socket(connection, server_hostname=host)
    connection.settimeout(None)
    return Stream(connection)


class BlockingWebSocket:
    """One thread receives, and any thread may send."""

    def __init__(self, eio: Any, stream: Stream, url: str, headers: dict[str, str]) -> None:
        self.stream = stream
        self._frames = deque[Frame]()
        # A lock that also lets other greenlets run: the queue has one item while nobody holds the lock.
        self._free = eio.create_queue()
        self._free.put(None)
        try:
            self._protocol = ClientProtocol(parse_uri(url), max_size=None)
            self._shake_hands(headers)
        except BaseException:
            stream.socket.close()
            raise

    def _shake_hands(self, headers: dict[str, str]) -> None:
        self.stream.socket.settimeout(NODE_WAIT)
        request = self._protocol.connect()
        request.headers.update(headers)
        with self._writing():
            self._protocol.send_request(request)
        while self._protocol.state is State.CONNECTING and not self._protocol.handshake_exc:
            self._read()
        if self._protocol.handshake_exc:
            raise self._protocol.handshake_exc
        self.stream.socket.settimeout(None)

    @contextlib.contextmanager
    def _writing(self) -> Iterator[None]:
        self._free.get()
        try:
            yield
            if data := b"".join(self._protocol.data_to_send()):
                self.stream.socket.sendall(data)
        finally:
            self._free.put(None)

    def _read(self) -> None:
        data = self.stream.read()
        with self._writing():
            if data:
                self._protocol.receive_data(data)
            else:
                self._protocol.receive_eof()
            events = self._protocol.events_received()
        self._frames.extend(event for event in events if isinstance(event, Frame))

    def recv(self) -> str | bytes:
        parts: list[Frame] = []
        while not (parts and parts[-1].fin):
            if self._frames:
                frame = self._frames.popleft()
                if frame.opcode in (Opcode.TEXT, Opcode.BINARY, Opcode.CONT):
                    parts.append(frame)
            elif self._protocol.close_rcvd or self._protocol.state is State.CLOSED:
                raise ConnectionClosedError(self._protocol.close_rcvd, None)
            else:
                self._read()
        data = b"".join(part.data for part in parts)
        return data.decode() if parts[0].opcode is Opcode.TEXT else data

    def send(self, *messages: str | bytes) -> None:
        with self._writing():
            for message in messages:
                if isinstance(message, str):
                    self._protocol.send_text(message.encode())
                else:
                    self._protocol.send_binary(message)

    def send_close(self) -> None:
        with self._writing():
            self._protocol.send_close(1000)
