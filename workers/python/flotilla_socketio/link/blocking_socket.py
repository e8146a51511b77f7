"""A blocking WebSocket client for threads, gevent and eventlet, with or without monkey patching."""

import contextlib
import importlib
import socket
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from websockets.client import ClientProtocol
from websockets.exceptions import ConnectionClosedError, WebSocketException
from websockets.frames import Frame, Opcode
from websockets.http11 import Response
from websockets.protocol import State
from websockets.uri import parse_uri

from flotilla_worker.process.forks import keep_from_children
from flotilla_worker.settings import NODE_WAIT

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


def resolve(async_mode: str, host: str, port: int) -> Any:
    package = PACKAGES.get(async_mode, "")
    return importlib.import_module(f"{package}socket").getaddrinfo(host, port, 0, socket.SOCK_STREAM)


def open_stream(
    async_mode: str, host: str, port: int, is_secure: bool, timeout: float = NODE_WAIT, address: str | None = None
) -> Stream:
    """`address` selects one of the addresses of `host`."""
    package = PACKAGES.get(async_mode, "")
    connection = importlib.import_module(f"{package}socket").create_connection((address or host, port), timeout)
    keep_from_children(connection)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if is_secure:
        ssl = importlib.import_module(f"{package}ssl")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_default_certs()
        connection = context.wrap_socket(connection, server_hostname=host)
    connection.settimeout(None)
    return Stream(connection)


def is_poll_timeout(error: OSError) -> bool:
    """A connection that the system has given up has an `errno`."""
    return error.errno is None and (isinstance(error, TimeoutError) or "timed out" in str(error))


class Lock:
    """Also lets other greenlets run. The queue has one item while nobody holds the lock."""

    def __init__(self, eio: Any) -> None:
        self._free, self._empty = eio.create_queue(), eio.get_queue_empty_exception()
        self.release()

    def acquire(self, should_wait: bool = True) -> bool:
        try:
            self._free.get(should_wait)
        except self._empty:
            return False
        return True

    def release(self) -> None:
        self._free.put(None)


class BlockingWebSocket:
    """One thread receives, and any thread may send."""

    def __init__(self, eio: Any, stream: Stream, url: str, headers: dict[str, str], timeout: float = NODE_WAIT) -> None:
        self.stream = stream
        # Gets the frames of each read, or `None` after a timeout of the socket. Without it, a timeout is an error.
        self.on_read: Callable[[list[Frame] | None], None] | None = None
        # The header `Flotilla-Tenure` of the node's response.
        self.tenure: str | None = None
        self._frames = deque[Frame]()
        self._unsent = deque[memoryview]()
        self._protocol_lock, self._socket_lock = Lock(eio), Lock(eio)
        try:
            self._protocol = ClientProtocol(parse_uri(url), max_size=None)
            self._shake_hands(headers, timeout)
        except BaseException:
            stream.socket.close()
            raise

    def _shake_hands(self, headers: dict[str, str], timeout: float) -> None:
        self.stream.socket.settimeout(timeout)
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
    def _writing(self, should_wait: bool = True) -> Iterator[None]:
        """The reader does not wait for a large message that is being written: the next call sends its pongs."""
        self._protocol_lock.acquire()
        try:
            yield
            if data := b"".join(self._protocol.data_to_send()):
                self._unsent.append(memoryview(data))
        finally:
            self._protocol_lock.release()
        if self._unsent and self._socket_lock.acquire(should_wait):
            try:
                while self._unsent and (self._write_part() or should_wait):
                    pass
            finally:
                self._socket_lock.release()

    def _write_part(self) -> int:
        try:
            sent = self.stream.socket.send(self._unsent[0][: 2**16])
        except OSError as error:
            if not (self.on_read and is_poll_timeout(error)):
                raise
            sent = 0
        self._unsent[0] = self._unsent[0][sent:]
        if not self._unsent[0]:
            self._unsent.popleft()
        return sent

    def _read(self) -> None:
        try:
            data = self.stream.read()
        except OSError as error:
            if not (self.on_read and is_poll_timeout(error)):
                raise
            return self.on_read(None)
        with self._writing(should_wait=False):
            if data:
                self._protocol.receive_data(data)
            else:
                self._protocol.receive_eof()
            events = self._protocol.events_received()
        if events and isinstance(response := events[0], Response):
            self.tenure = response.headers.get("flotilla-tenure")
        self._frames.extend(frames := [event for event in events if isinstance(event, Frame)])
        if self.on_read:
            self.on_read(frames)

    @property
    def has_close_frame(self) -> bool:
        return self._protocol.close_rcvd is not None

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
            self._encode(messages)

    def try_send(self, messages: Iterable[str | bytes]) -> None:
        """For threads. Does not wait for a slow node: the next `send` writes the rest, or raises the error."""
        with contextlib.suppress(OSError, WebSocketException), self._writing(should_wait=False):
            self._encode(messages)

    def send_at_once(self, messages: Iterable[str | bytes], with_pong: bool) -> None:
        """For greenlets, of which no other runs meanwhile. The next `send` writes the rest, or raises the error."""
        connection = self.stream.socket
        timeout = connection.gettimeout()
        with contextlib.suppress(OSError, WebSocketException):
            connection.settimeout(0)
            try:
                with self._writing(should_wait=False):
                    self._encode(messages)
                    if with_pong:
                        self._protocol.send_pong(b"")
            finally:
                connection.settimeout(timeout)

    @property
    def has_unsent(self) -> bool:
        return bool(self._unsent)

    def _encode(self, messages: Iterable[str | bytes]) -> None:
        for message in messages:
            if isinstance(message, str):
                self._protocol.send_text(message.encode())
            else:
                self._protocol.send_binary(message)

    def send_pong(self) -> None:
        with self._writing(should_wait=False):
            if self._protocol.state is State.OPEN:
                self._protocol.send_pong(b"")

    def send_close(self) -> None:
        with self._writing():
            self._protocol.send_close(1000)
