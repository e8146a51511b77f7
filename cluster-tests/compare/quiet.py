"""Measures servers that mainly hold connections: with pings alone, and with light traffic.

These loads leave the cores almost idle, so all servers run at the same time.
"""

import random
import selectors
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor

from crowd import Client, Cluster
from processes import cpu_micros, raise_open_files, resident_mib

CLIENTS = 5000
# Each phase takes the default ping interval. So the pings are spread evenly, and a phase has one for each client.
PHASE_SECONDS = 25
MESSAGES_PER_SECOND = 60
LOGINS_PER_SECOND = 10
ROWS = (f"{CLIENTS:,} idle clients", f"Also {MESSAGES_PER_SECOND} messages and {LOGINS_PER_SECOND} logins a second")


class QuietCrowd:
    def __init__(self, urls: list[str]) -> None:
        self.urls = urls
        self.clients: list[Client] = []
        self.readable = selectors.DefaultSelector()
        self.sent = 0

    def open(self, prefix: str = "") -> Client:
        client = Client(random.choice(self.urls))
        client.expect(rb'"pingInterval".*?}')
        client.send(f"40{prefix}")
        return client

    def add_client(self) -> None:
        client = self.open()
        self.clients.append(client)
        # Waiting for the socket here would stretch the phase.
        self.readable.register(client.socket, selectors.EVENT_READ, client)

    def send_message(self) -> None:
        sender, receiver = random.sample(self.clients, 2)
        if sender.id and receiver.id:
            sender.send(f'42["dm","{receiver.id}","<x"]')
            self.sent += 1

    def log_in(self) -> None:
        client = self.open("/login,")
        with client.socket:
            client.expect(b'"welcome"')
            client.send("41/login,")

    def read(self, seconds: float) -> None:
        for key, _ in self.readable.select(max(0, seconds)):
            if key.data.id:
                key.data.read()
            else:
                key.data.expect_id()

    def run_phase(self, rates: dict[Callable[[], None], int]) -> None:
        """Calls each action at random times, with its rate for each second."""
        actions = [action for action, rate in rates.items() for _ in range(rate * PHASE_SECONDS)]
        random.shuffle(actions)
        start = time.monotonic()
        times = sorted(start + PHASE_SECONDS * random.random() for _ in actions)
        for due, action in zip(times, actions, strict=True):
            self.read_until(due)
            action()
        self.read_until(start + PHASE_SECONDS)

    def read_until(self, due: float) -> None:
        self.read(0)
        while time.monotonic() < due:
            self.read(due - time.monotonic())


def measure(cluster: Cluster) -> list[str]:
    """Returns a cell for each of `ROWS`."""
    random.seed()
    crowd = QuietCrowd(cluster.urls)

    def cell(rates: dict[Callable[[], None], int]) -> str:
        before = sum(map(cpu_micros, cluster.pids))
        start = time.monotonic()
        crowd.run_phase(rates)
        cores = (sum(map(cpu_micros, cluster.pids)) - before) / 1e6 / (time.monotonic() - start)
        return f"{cores:.3f} cores, {sum(map(resident_mib, cluster.pids)):.0f} MiB"

    light = {crowd.send_message: MESSAGES_PER_SECOND, crowd.log_in: LOGINS_PER_SECOND}
    crowd.run_phase({crowd.add_client: CLIENTS // PHASE_SECONDS})
    # This phase warms Node.js up.
    crowd.run_phase(light)
    light_cell = cell(light)
    idle_cell = cell({})
    received = sum(client.messages for client in crowd.clients)
    if received != crowd.sent:
        raise RuntimeError(f"the clients have received {received} of {crowd.sent} messages")
    return [idle_cell, light_cell]


def print_table(clusters: dict[str, Cluster]) -> None:
    if raise_open_files() < CLIENTS + 100:
        print(f"\nSkipping the load `quiet`: raise `ulimit -Hn` to {CLIENTS + 100}.")
        return
    with ProcessPoolExecutor(len(clusters)) as pool:
        try:
            columns = list(pool.map(measure, clusters.values()))
        except (RuntimeError, OSError) as error:
            sys.exit(f"quiet: {error}")
    print("\n| `quiet` |", " | ".join(clusters), "|")
    print("| --- |" + " --- |" * len(clusters))
    for name, *cells in zip(ROWS, *columns, strict=True):
        print(f"| {name} |", " | ".join(cells), "|")
