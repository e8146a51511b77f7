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
        self.calls = 0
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

    def number(self, call: list[Any]) -> list[Any]:
        self.calls += 1
        return [self.calls, call]

    def reply(self, frame: list[Any]) -> list[Any]:
        """Accepts a client, or handles an event as the relay does."""
        match frame:
            case ["connect", number, *_]:
                return [["accept", number]]
            case ["event", _, ["dm", receiver, text], *_]:
                return self.number(["emit", "/", [receiver], [], ["dm", text], 0, 0, 0, 0])
            case ["event", number, ["join" | "leave" as change, room], _, ack, *_]:
                return [*self.number([change, number, [room]]), ["ack", number, [], 0, ack]]
            case ["event", number, [_, *arguments], _, ack, *_]:
                return [["ack", number, arguments, 0, ack]]
        return []

    def serve(self, kind: str, count: int) -> None:
        """Waits for so many frames of this kind, and then replies to all frames."""
        frames: list[Any] = []
        while sum(frame[0] == kind for frame in frames) < count:
            frames += self.receive()
        replies = [reply for frame in frames for reply in self.reply(frame)]
        self.send(json.dumps([0, *replies, ["done", len(frames)]], separators=(",", ":")).encode())
