"""A worker for counts.py. It replies to a whole wave in one message, so that each build gets the same input."""

import json
import socket
import uuid
from typing import Any

from nodes import Node

HANDSHAKE = (
    b"GET /v1/workers HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)
TEXT, PING, PONG = 0x81, 0x89, 0x8A
# These values of the length field say how many bytes the real length has.
LENGTH_BYTES = {126: 2, 127: 8}


class RawWorker:
    def __init__(self, node: Node) -> None:
        host, port = node.addresses["gateway"].split(":")
        self.stream = socket.create_connection((host, int(port)), timeout=120)
        self.stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.stream.makefile("rb")
        self.stream.sendall(HANDSHAKE)
        while self.reader.readline().strip():
            pass
        calls = {"process": str(uuid.uuid4()), "link": 1, "sent": 0}
        # Only a baseline of 0.2.0 reads `admits`.
        self.send(json.dumps({"version": 1, "calls": calls, "admits": True, "namespaces": ["/"]}).encode())
        self.serve("welcome", 1)

    def close(self) -> None:
        self.reader.close()
        self.stream.close()

    def send(self, payload: bytes, kind: int = TEXT) -> None:
        length = bytes([0x80 | len(payload)]) if len(payload) < 126 else b"\xfe" + len(payload).to_bytes(2)
        self.stream.sendall(bytes([kind]) + length + bytes(4) + payload)

    def receive(self) -> list[Any]:
        kind, length = self.reader.read(2)
        if length in LENGTH_BYTES:
            length = int.from_bytes(self.reader.read(LENGTH_BYTES[length]))
        payload = self.reader.read(length)
        if kind == PING:
            self.send(payload, PONG)
        return json.loads(payload)[1:] if kind == TEXT else []

    def serve(self, kind: str, count: int) -> None:
        """Waits for so many frames of this kind. Then accepts each client, and acknowledges each event."""
        frames: list[Any] = []
        while sum(frame[0] == kind for frame in frames) < count:
            frames += self.receive()
        accepts = [["accept", frame[1]] for frame in frames if frame[0] == "connect"]
        acks = [["ack", frame[1], frame[2][1:], 0, frame[4]] for frame in frames if frame[0] == "event"]
        self.send(json.dumps([0, *accepts, *acks, ["done", len(frames)]], separators=(",", ":")).encode())
