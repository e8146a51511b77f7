"""The clients of one cluster in closed_loop.py. They begin an action whenever too few deliveries are in flight."""

import time
from dataclasses import dataclass

from crowd import PATIENCE_SECONDS, Client, frame
from schedule import ACTIONS, DELIVERIES, TICK_SECONDS, ScheduledCrowd

# `busy` is the mix with handlers that compute, and `all` has only broadcasts.
LOOP_ACTIONS = ACTIONS | {"busy": ACTIONS["mix"], "all": ["all"]}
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


class LoopCrowd(ScheduledCrowd):
    def __init__(self, urls: list[str], count: int) -> None:
        super().__init__(urls, count)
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

    def fill(self, load: str, size: int, in_flight: float) -> None:
        actions = LOOP_ACTIONS[load]
        senders = self.senders if load in ("ten", "one") else self.clients
        bursts: dict[Client, list[bytes]] = {}
        while self.missing < in_flight:
            action = actions[self.actions * STRIDE % len(actions)]
            self.actions += 1
            self.missing += self.deliveries[action]
            if action == "login":
                self.begin_login(0)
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
