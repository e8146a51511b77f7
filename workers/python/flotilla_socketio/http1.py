"""HTTP/1.1 for a request that a standby passes on, without I/O. Each request has a connection of its own."""

from typing import NamedTuple

from .standby import HOPS_HEADER

Headers = list[tuple[str, str]]
# These describe one connection.
CONNECTION_HEADERS = ("connection", "keep-alive", "upgrade", "te", "transfer-encoding", "expect")
# Web servers add these to each response.
SERVER_HEADERS = ("date", "server")
MAX_HEAD_BYTES = 2**18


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
    def is_chunked(self) -> bool:
        return bool(self.header("transfer-encoding"))

    def head(self) -> bytes:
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
        lines = [f"{self.method} {self.target} HTTP/1.1"]
        lines += [f"{name}: {value}" for name, value in (*kept, *(pair for pair in own.items() if pair[1]))]
        # Some web servers leave the line breaks of a folded header in its value.
        return "".join(line.replace("\r", "").replace("\n", "") + "\r\n" for line in (*lines, "")).encode("latin-1")

    def frame(self, part: bytes) -> bytes:
        """Encodes a part of the body. An empty one ends it."""
        return b"%x\r\n%b\r\n" % (len(part), part) if self.is_chunked else part


class Head(NamedTuple):
    status: int
    reason: str
    headers: Headers


class ResponseReader:
    """Raises `ConnectionError` for a response that is malformed or cut off."""

    def __init__(self, method: str) -> None:
        self.head: Head | None = None
        self.is_done = False
        self._method = method
        self._buffer = b""
        self._is_chunked = False
        # Of the body or of the current chunk. `None` for a body that ends with the connection.
        self._remaining: int | None = None

    def feed(self, data: bytes) -> bytes:
        """Returns the next part of the body. Empty `data` is the end of the connection."""
        if not data:
            if not self.head or self._remaining is not None:
                raise ConnectionError("the response of the active worker is incomplete")
            self.is_done = True
        self._buffer += data
        try:
            while not self.head and (head := self._take_until(b"\r\n\r\n")) is not None:
                self._read_head(head.decode("latin-1"))
            return self._read_body() if self.head else b""
        except ValueError as error:
            raise ConnectionError("the response of the active worker is malformed") from error

    def _take_until(self, end: bytes) -> bytes | None:
        text, is_complete, rest = self._buffer.partition(end)
        if len(text) > MAX_HEAD_BYTES:
            raise ValueError("the line is too long")
        if not is_complete:
            return None
        self._buffer = rest
        return text

    def _read_head(self, text: str) -> None:
        first, *lines = text.split("\r\n")
        _, code, *reason = first.split(" ", 2)
        if (status := int(code)) < 200:
            return
        headers = [(name.lower(), value.strip()) for name, _, value in (line.partition(":") for line in lines)]
        values = dict(headers)
        if self._method == "HEAD" or status in (204, 304):
            self._remaining = 0
        elif "transfer-encoding" in values:
            self._is_chunked, self._remaining = True, 0
        elif "content-length" in values:
            self._remaining = int(values["content-length"])
        kept = [pair for pair in headers if pair[0] not in CONNECTION_HEADERS + SERVER_HEADERS]
        self.head = Head(status, "".join(reason), kept)

    def _read_body(self) -> bytes:
        parts = []
        while not self.is_done:
            if self._remaining != 0:
                if not self._buffer:
                    break
                parts.append(part := self._buffer[: self._remaining])
                self._buffer = self._buffer[len(part) :]
                if self._remaining is not None:
                    self._remaining -= len(part)
            elif not self._is_chunked:
                self.is_done = True
            elif (line := self._take_until(b"\r\n")) is None:
                break
            elif line:  # An empty line ends a chunk.
                self._remaining = int(line.partition(b";")[0], 16)
                self.is_done = self._remaining == 0
        return b"".join(parts)
