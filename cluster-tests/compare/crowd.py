"""The clients of one cluster in capacity.py. They need the events of the relay application.

One sender on each server keeps two bursts in flight. The other clients read only after a batch of bursts, and search
their streams for texts instead of parsing frames. So one process of Python can keep many servers busy.
"""

import collections
import contextlib
import random
import re
import secrets
import selectors
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass
from urllib.parse import urlsplit

PATIENCE_SECONDS = 120
CONNECTS_AT_ONCE = 200
BURSTS_IN_FLIGHT = 2
PING = b"\x81\x012"
# The start of each message's text.
MESSAGE = b'"<x'
END_OF_BURST = re.compile(rb'"end (\d+)"')
UPGRADE = (
    b"GET /socket.io/?EIO=4&transport=websocket HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\n"
    b"Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


@dataclass(frozen=True)
class Load:
    name: str
    # An event of the relay: echo, dm or room.
    event: str
    clients: int
    recipients: int
    size: int
    # The number of emits in flight, in the whole cluster.
    in_flight: int
    # The namespace, as a packet has it.
    prefix: str = ""


@dataclass
class Cluster:
    urls: list[str]
    pids: list[int]


def frame(packet: str) -> bytes:
    """A text frame of a client, with a mask of zeros."""
    size = len(packet)
    length = bytes([0x80 | size]) if size < 126 else b"\xfe" + size.to_bytes(2)
    return b"\x81" + length + bytes(4) + packet.encode()


class Client:
    def __init__(self, url: str) -> None:
        self.url = url
        self.id = ""
        self.unread = b""
        self.tail = b""
        self.messages = 0
        address = urlsplit(url)
        try:
            self.socket = socket.create_connection((address.hostname, address.port or 80), PATIENCE_SECONDS)
        except OSError as error:
            raise RuntimeError(f"cannot connect to {url}: {error}") from error
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(UPGRADE)

    def send(self, packet: str) -> None:
        self.socket.sendall(frame(packet))

    def read(self) -> bytes:
        """Also counts the messages, and answers pings."""
        data = self.socket.recv(1 << 16)
        if not data:
            raise RuntimeError(f"{self.url} has closed a connection")
        # Both patterns have three bytes, and can lie across two reads.
        joined = self.tail + data
        self.tail = joined[-2:]
        self.messages += joined.count(MESSAGE)
        if PING in joined:
            self.send("3")
        return data

    def expect(self, pattern: bytes) -> re.Match[bytes]:
        while not (found := re.search(pattern, self.unread)):
            if re.search(rb'HTTP/1.1 [^1]|"message":', self.unread):
                raise RuntimeError(f"{self.url} has refused a client: {self.unread[:300]!r}")
            self.unread += self.read()
        self.unread = self.unread[found.end() :]
        return found

    def expect_id(self) -> None:
        self.id = self.expect(rb'"sid":"([^"]+)"')[1].decode()


def connect(urls: list[str], rooms: list[str], readable: selectors.BaseSelector, prefix: str = "") -> list[Client]:
    """Connects a client for each of `rooms`, to the servers in turn."""
    clients: list[Client] = []
    while names := rooms[len(clients) :][:CONNECTS_AT_ONCE]:
        new = [Client(urls[(len(clients) + at) % len(urls)]) for at in range(len(names))]
        for client in new:
            client.expect(rb'"pingInterval".*?}')
            client.send(f"40{prefix}")
        for client, room in zip(new, names, strict=True):
            client.expect_id()
            client.send(f'42{prefix}0["join","{room}"]')
        for client in new:
            client.expect(rb"0\[]")
            readable.register(client.socket, selectors.EVENT_READ, client)
        clients += new
        for key, _ in readable.select(0):
            key.data.read()
    return clients


class Crowd:
    def __init__(self, urls: list[str], load: Load) -> None:
        self.load = load
        # Several generators can load one cluster without sharing rooms.
        self.label = secrets.token_hex(2)
        self.readable_senders = selectors.DefaultSelector()
        self.readable_clients = selectors.DefaultSelector()
        places = random.Random(1).sample(range(load.clients), load.clients)
        rooms = [f"{self.label}:{place // load.recipients}" for place in places]
        self.clients = connect(urls, rooms, self.readable_clients, load.prefix)
        self.senders = connect(urls, [self.label] * len(urls), self.readable_senders, load.prefix)
        targets = [self.clients[place].id for place in places] if load.event == "dm" else sorted(set(rooms))
        text = "<x".ljust(load.size, "x")
        self.echo = frame(f'42{load.prefix}1["echo","{text}"]')
        self.frames = [frame(f'42{load.prefix}["{load.event}","{target}","{text}"]') for target in targets]
        self.sent = 0

    def send_burst(self, lane: int, count: int) -> int:
        """A lane sends one burst after the other. Returns how many senders will receive the end of this one."""
        server = lane % len(self.senders)
        sender = self.senders[server]
        numbers = range(self.sent, self.sent + count)
        self.sent += count
        if self.load.event == "echo":
            own = self.clients[server :: len(self.senders)]
            for number in numbers:
                own[number % len(own)].socket.sendall(self.echo)
            sender.send(f'42{self.load.prefix}1["echo","end {lane}"]')
            return 1
        burst = b"".join(self.frames[number % len(self.frames)] for number in numbers)
        sender.socket.sendall(burst + frame(f'42{self.load.prefix}["room","{self.label}","end {lane}"]'))
        return len(self.senders)

    def read_ends(self) -> Iterator[int]:
        for key, _ in self.readable_senders.select(1):
            sender = key.data
            *parts, sender.unread = END_OF_BURST.split(sender.unread + sender.read())
            yield from map(int, parts[1::2])

    def run_batch(self, emits: int) -> None:
        """Returns when all recipients have these emits."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        lanes = BURSTS_IN_FLIGHT * len(self.senders)
        burst = max(1, round(self.load.in_flight / lanes))
        last = self.sent + emits
        missing_ends = collections.Counter[int]()
        while self.sent < last or missing_ends.total():
            if time.monotonic() > deadline:
                raise RuntimeError(f"a burst has not reached all servers within {PATIENCE_SECONDS} s")
            for lane in range(lanes):
                if not missing_ends[lane] and self.sent < last:
                    missing_ends[lane] = self.send_burst(lane, min(burst, last - self.sent))
            missing_ends.subtract(self.read_ends())
        expected = self.sent * self.load.recipients
        while (received := sum(client.messages for client in self.clients)) != expected:
            if received > expected or time.monotonic() > deadline:
                raise RuntimeError(f"the clients have received {received} of {expected} messages")
            for key, _ in self.readable_clients.select(1):
                key.data.read()

    def close(self) -> None:
        """Leaves no socket that the servers would keep for a recovery."""
        for client in self.clients + self.senders:
            with client.socket, contextlib.suppress(OSError):
                client.send(f"41{self.load.prefix}")
