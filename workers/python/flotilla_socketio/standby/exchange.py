"""Sends one request of a standby to the active worker, and reads the response. Each has a connection of its own."""

import asyncio
import contextlib
import itertools
import re
import string
from collections.abc import AsyncGenerator, AsyncIterator, Generator, Iterator
from typing import NamedTuple
from urllib.parse import quote

import h11

from ..link.blocking_socket import Stream
from .standby import HOPS_HEADER

Headers = list[tuple[str, str]]
# These describe one connection.
CONNECTION_HEADERS = ("connection", "keep-alive", "upgrade", "te", "transfer-encoding", "expect")
# Web servers add these to each response.
SERVER_HEADERS = ("date", "server")
MAX_HEAD_BYTES = 2**18
PART_BYTES = 2**16
END_OF_HEAD = re.compile(rb"\n\r?\n")


class Request(NamedTuple):
    method: str
    # The path and the query, percent-encoded.
    target: str
    # With names in lower case.
    headers: Headers
    peer: str
    scheme: str

    def header(self, name: str) -> str:
        return ", ".join(value for key, value in self.headers if key == name)

    @property
    def hops(self) -> int:
        text = self.header(HOPS_HEADER)
        return int(text[:9]) if text.isdecimal() else 0

    @property
    def is_websocket(self) -> bool:
        return "websocket" in self.header("upgrade").lower()

    @property
    def is_chunked(self) -> bool:
        return bool(self.header("transfer-encoding"))

    def forwarded(self) -> h11.Request:
        """Raises `h11.LocalProtocolError` for a request that HTTP forbids."""
        own = {
            "connection": "close",
            "x-forwarded-for": ", ".join(filter(None, [self.header("x-forwarded-for"), self.peer])),
            "x-forwarded-proto": self.header("x-forwarded-proto") or self.scheme,
            "host": self.header("host") or "localhost",
            HOPS_HEADER: str(self.hops + 1),
        }
        if self.is_chunked:
            own |= {"transfer-encoding": "chunked", "content-length": ""}
        kept = [pair for pair in self.headers if pair[0] not in own and pair[0] not in CONNECTION_HEADERS]
        # Some web servers leave the line breaks of a folded header in its value, and accept raw bytes in the target.
        headers = [
            (name.encode("latin-1"), value.encode("latin-1").translate(None, b"\r\n").strip())
            for name, value in (*kept, *(pair for pair in own.items() if pair[1]))
        ]
        target = quote(self.target, string.punctuation, "latin-1")
        return h11.Request(method=self.method.encode("latin-1"), target=target, headers=headers)


class Head(NamedTuple):
    status: int
    reason: str
    headers: Headers


class BrokenResponseError(Exception):
    """The request may have had its effect.

    This is no `ConnectionError`: Werkzeug would think that its client has left, and let that client wait.
    """

    def __init__(self, cause: Exception) -> None:
        super().__init__(f"the response of the active worker is malformed or incomplete: {cause}")


def without_repeated_encoding(head: bytes) -> bytes:
    """Werkzeug adds `Transfer-Encoding` although the application has set it, and h11 refuses a second one."""
    lines, encodings = [], set[bytes]()
    for line in head.splitlines(keepends=True):
        name, _, value = line.lower().partition(b":")
        if name == b"transfer-encoding":
            if value.strip() in encodings:
                continue
            encodings.add(value.strip())
        lines.append(line)
    return b"".join(lines)


class Exchange:
    """Both ways to run it yield the head of the response, and then the parts of its body."""

    def __init__(self, request: Request) -> None:
        self._http = h11.Connection(h11.CLIENT, MAX_HEAD_BYTES)
        self._is_done = False
        self._unparsed = b""
        self.head = self._http.send(request.forwarded())

    def _encode(self, part: bytes) -> bytes:
        # An empty chunk would end the body.
        return self._http.send(h11.Data(part)) if part else b""

    def _decode(self, data: bytes) -> Iterator[Head | bytes]:
        """Empty `data` is the end of the connection."""
        self._unparsed += data
        # Informational responses can precede the final head.
        while self._http.their_state is h11.SEND_RESPONSE and (end := END_OF_HEAD.search(self._unparsed)):
            head, self._unparsed = self._unparsed[: end.end()], self._unparsed[end.end() :]
            yield from self._parse(without_repeated_encoding(head))
        if not data:
            yield from self._parse(b"")
        elif self._unparsed and (
            self._http.their_state is not h11.SEND_RESPONSE or len(self._unparsed) > MAX_HEAD_BYTES
        ):
            rest, self._unparsed = self._unparsed, b""
            yield from self._parse(rest)

    def _parse(self, data: bytes) -> Iterator[Head | bytes]:
        self._http.receive_data(data)
        try:
            while not self._is_done and (event := self._http.next_event()) is not h11.NEED_DATA:
                if isinstance(event, h11.Response):
                    headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in event.headers]
                    kept = [pair for pair in headers if pair[0] not in CONNECTION_HEADERS + SERVER_HEADERS]
                    yield Head(event.status_code, event.reason.decode("latin-1"), kept)
                elif isinstance(event, h11.Data):
                    yield bytes(event.data)
                elif not isinstance(event, h11.InformationalResponse):
                    self._is_done = True
        except h11.RemoteProtocolError as error:
            raise BrokenResponseError(error) from error

    async def run_async(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, body: AsyncIterator[bytes]
    ) -> AsyncGenerator[Head | bytes, None]:
        async def upload() -> None:
            writer.write(self.head)
            async for part in body:
                writer.write(self._encode(part))
                try:
                    await writer.drain()
                except OSError:
                    return  # The active worker can answer and close before it has read the body.
            writer.write(self._http.send(h11.EndOfMessage()))

        def end_upload(task: asyncio.Task[None]) -> None:
            # A body that breaks off must not leave the active worker waiting.
            if not task.cancelled() and task.exception():
                writer.close()

        uploading = asyncio.create_task(upload())
        uploading.add_done_callback(end_upload)
        try:
            while not self._is_done:
                for answer in self._decode(await reader.read(PART_BYTES)):
                    yield answer
        finally:
            uploading.cancel()
            writer.close()

    def run_blocking(self, stream: Stream, body: Iterator[bytes]) -> Generator[Head | bytes, None, None]:
        with stream.socket:
            for data in itertools.chain([self.head], map(self._encode, body)):
                try:
                    stream.socket.sendall(data)
                except OSError:
                    break  # The active worker can answer and close before it has read the body.
            else:
                with contextlib.suppress(OSError):
                    stream.socket.sendall(self._http.send(h11.EndOfMessage()))
            try:
                while not self._is_done:
                    yield from self._decode(stream.read())
            except OSError as error:
                raise BrokenResponseError(error) from error
