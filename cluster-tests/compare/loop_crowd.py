"""The clients of one cluster in closed_loop.py. They begin an action whenever too few deliveries are in flight."""

import contextlib
import json
import random
import selectors
import time
from dataclasses import dataclass

from crowd import PATIENCE_SECONDS, Client, connect, frame

TICK_SECONDS = 0.002
ROOM_SIZE = 10
MIX = ["one"] * 40 + ["ten"] * 10 + ["ack"] * 20 + ["login"]
# The actions of each load. `busy` is the mix with handlers that compute.
ACTIONS = {"mix": MIX, "busy": MIX, "all": ["all"], "ten": ["ten"], "one": ["one"]}
DELIVERIES = {"one": 1, "ten": ROOM_SIZE, "ack": 1, "login": 1}
# With a prime step through its list, the actions of a mix alternate, and keep their exact shares.
STRIDE = 29


@dataclass
class Totals:
    """What has happened in a span of real time."""

    seconds: float = 0
    actions: int = 0
    deliveries: int = 0
    # The deliveries in flight, summed over time. By Little's law, that is the sum of their latencies.
    waited_seconds: float = 0


class LoopCrowd:
    """Each client has a room of its own, and shares another with nine random clients."""

    def __init__(self, urls: list[str], count: int) -> None:
        self.urls = urls
        self.random = random.Random(1)
        self.readable = selectors.DefaultSelector()
        self.users = [f"user:{number}" for number in range(count)]
        self.teams = [f"team:{number}" for number in range(count // ROOM_SIZE)]
        self.clients = connect(urls, self.users, self.readable)
        members = self.random.sample(self.clients, len(self.teams) * ROOM_SIZE)
        for number, client in enumerate(members):
            client.send(f'420["join","{self.teams[number // ROOM_SIZE]}"]')
        for client in members:
            client.expect(rb"0\[]")
        self.senders = connect(urls, ["senders"] * len(urls), self.readable)
        # The clients that are logging in.
        self.visitors: set[Client] = set()
        self.missing = 0
        self.deliveries = DELIVERIES | {"all": len(self.clients) + len(self.senders)}
        self.actions = 0

    def event(self, load: str, action: str, size: int) -> bytes:
        text, prefix = "<x".ljust(size, "x"), "busy-" if load == "busy" else ""
        if action == "all":
            return frame(f'42["bcast","{text}"]')
        if action == "ack":
            return frame(f'421["{prefix}echo","{text}"]')
        room = self.random.choice(self.users if action == "one" else self.teams)
        return frame(f'42["{prefix}room","{room}","{text}"]')

    def begin_login(self) -> None:
        client = Client(self.random.choice(self.urls))
        self.visitors.add(client)
        self.readable.register(client.socket, selectors.EVENT_READ, client)

    def continue_login(self, client: Client) -> None:
        client.unread += client.read()
        if b'"pingInterval"' in client.unread:
            client.unread = b""
            client.send("40/login," + json.dumps({"team": self.random.choice(self.teams)}))
        elif b'"welcome"' in client.unread:
            self.visitors.remove(client)
            self.missing -= 1
            client.send("41/login,")
            self.readable.unregister(client.socket)
            client.socket.close()

    def fill(self, load: str, size: int, in_flight: float) -> None:
        actions = ACTIONS[load]
        senders = self.senders if load in ("ten", "one") else self.clients
        bursts: dict[Client, list[bytes]] = {}
        while self.missing < in_flight:
            action = actions[self.actions * STRIDE % len(actions)]
            self.actions += 1
            self.missing += self.deliveries[action]
            if action == "login":
                self.begin_login()
            else:
                bursts.setdefault(self.random.choice(senders), []).append(self.event(load, action, size))
        for client, burst in bursts.items():
            client.socket.sendall(b"".join(burst))

    def read(self, seconds: float) -> None:
        """Only counts, because a broadcast has too many deliveries to parse them."""
        for key, _ in self.readable.select(seconds):
            client = key.data
            if client in self.visitors:
                self.continue_login(client)
            else:
                client.read()
                self.missing -= client.messages
                client.messages = 0

    def run_loop(self, load: str, size: int, in_flight: float, seconds: float) -> Totals:
        """Returns while deliveries are in flight, so that the next call goes on without a gap."""
        totals, first_action = Totals(), self.actions
        start = now = time.monotonic()
        while now < start + seconds:
            self.fill(load, size, in_flight)
            missing, before = self.missing, now
            time.sleep(TICK_SECONDS)
            self.read(0)
            now = time.monotonic()
            totals.deliveries += missing - self.missing
            totals.waited_seconds += (missing + self.missing) / 2 * (now - before)
        totals.seconds, totals.actions = now - start, self.actions - first_action
        return totals

    def drain(self) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while self.missing:
            if self.missing < 0 or time.monotonic() > deadline:
                raise RuntimeError(f"{abs(self.missing)} deliveries are {'missing' if self.missing > 0 else 'doubled'}")
            self.read(1)

    def close(self) -> None:
        """Leaves no socket that the servers would keep for a recovery."""
        for client in self.clients + self.senders:
            with client.socket, contextlib.suppress(OSError):
                client.send("41")
