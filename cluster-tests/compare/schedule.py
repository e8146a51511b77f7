"""The clients of one cluster in steady.py. They send on a schedule, and never wait for an answer.

Each message carries the time at which it was due. So a late send counts as a late delivery.
"""

import contextlib
import json
import random
import re
import secrets
import selectors
import time
from dataclasses import dataclass

from crowd import PATIENCE_SECONDS, Client, connect, frame

LATE_SHARE = 0.01
TICK_SECONDS = 0.002
STAMP = re.compile(rb'"<x(\d{15})')
STAMP_BYTES = 18
ROOM_SIZE = 10
# The actions of each load. A client sends each action of the mix. In the other loads, each server has one sender.
ACTIONS = {
    "mix": ["one"] * 40 + ["ten"] * 10 + ["ack"] * 20 + ["login"],
    "ten": ["ten"],
    "one": ["one"],
}
DELIVERIES = {"one": 1, "ten": ROOM_SIZE, "ack": 1, "login": 1}


@dataclass(frozen=True)
class Step:
    """The result of one rate."""

    holds: bool
    # The share of a core that the generator took.
    generator: float


class ScheduledCrowd:
    """Each client has a room of its own, and shares another with nine random clients."""

    def __init__(self, urls: list[str], count: int) -> None:
        self.urls = urls
        self.random = random.Random(1)
        self.readable = selectors.DefaultSelector()
        # Several generators can load one cluster without sharing rooms.
        label = secrets.token_hex(2)
        self.users = [f"{label}:user:{number}" for number in range(count)]
        self.teams = [f"{label}:team:{number}" for number in range(count // ROOM_SIZE)]
        self.clients = connect(urls, self.users, self.readable)
        members = self.random.sample(self.clients, len(self.teams) * ROOM_SIZE)
        for number, client in enumerate(members):
            client.send(f'420["join","{self.teams[number // ROOM_SIZE]}"]')
        for client in members:
            client.expect(rb"0\[]")
        self.senders = connect(urls, [label] * len(urls), self.readable)
        # The clients that log in, each with the time at which it was due.
        self.visitors: dict[Client, float] = {}
        self.missing = 0
        self.late = 0
        self.bound = 0.0

    def has_logins(self) -> bool:
        """Only relay.mjs has the namespace for logins."""
        client = Client(self.urls[0])
        with client.socket:
            client.expect(rb'"pingInterval".*?}')
            client.send("40/login,")
            try:
                client.expect(b'"welcome"')
            except RuntimeError:
                return False
            client.send("41/login,")
            return True

    def packet(self, action: str, due: float, size: int) -> bytes:
        text = f"<x{round(due * 1e6):015}".ljust(size, "x")
        if action == "ack":
            return frame(f'421["echo","{text}"]')
        return frame(f'42["room","{self.random.choice(self.users if action == "one" else self.teams)}","{text}"]')

    def begin_login(self, due: float) -> None:
        client = Client(self.random.choice(self.urls))
        self.visitors[client] = due
        self.readable.register(client.socket, selectors.EVENT_READ, client)

    def continue_login(self, client: Client) -> None:
        client.unread += client.read()
        if b'"pingInterval"' in client.unread:
            client.unread = b""
            client.send("40/login," + json.dumps({"team": self.random.choice(self.teams)}))
        elif b'"welcome"' in client.unread:
            self.note_delivery(self.visitors.pop(client))
            client.send("41/login,")
            self.readable.unregister(client.socket)
            client.socket.close()

    def note_delivery(self, due: float) -> None:
        self.missing -= 1
        self.late += time.monotonic() - due > self.bound

    def read(self, seconds: float) -> None:
        for key, _ in self.readable.select(seconds):
            client = key.data
            if client in self.visitors:
                self.continue_login(client)
                continue
            data = client.unread + client.read()
            # A stamp can lie across two reads.
            client.unread = data[1 - STAMP_BYTES :]
            for micros in STAMP.findall(data):
                self.note_delivery(int(micros) / 1e6)

    def run_step(self, load: str, size: int, rate: float, seconds: float, bound: float) -> Step:
        """Stops sending as soon as too many deliveries were late. Returns when all have arrived."""
        actions = self.random.choices(ACTIONS[load], k=round(rate * seconds))
        allowed = LATE_SHARE * sum(DELIVERIES[action] for action in actions)
        senders = self.clients if load == "mix" else self.senders
        self.late, self.bound = 0, bound
        start, own_start, sent = time.monotonic(), time.process_time(), 0
        while sent < len(actions) and self.late <= allowed:
            bursts: dict[Client, list[bytes]] = {}
            due_count = min(len(actions), int((time.monotonic() - start) * rate) + 1)
            for number in range(sent, due_count):
                action, due = actions[number], start + number / rate
                self.missing += DELIVERIES[action]
                if action == "login":
                    self.begin_login(due)
                else:
                    bursts.setdefault(self.random.choice(senders), []).append(self.packet(action, due, size))
            sent = due_count
            for client, burst in bursts.items():
                client.socket.sendall(b"".join(burst))
            tick = time.monotonic() + TICK_SECONDS
            self.read(0)
            time.sleep(max(0, tick - time.monotonic()))
        generator = (time.process_time() - own_start) / (time.monotonic() - start)
        deadline = time.monotonic() + PATIENCE_SECONDS
        while self.missing:
            if self.missing < 0 or time.monotonic() > deadline:
                fault = "missing" if self.missing > 0 else "doubled"
                raise RuntimeError(f"{abs(self.missing)} deliveries are {fault}")
            self.read(1)
        return Step(self.late <= allowed, generator)

    def close(self) -> None:
        """Leaves no socket that the servers would keep for a recovery."""
        for client in self.clients + self.senders:
            with client.socket, contextlib.suppress(OSError):
                client.send("41")
