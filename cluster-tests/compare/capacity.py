"""Measures the emits and deliveries per second that a running cluster carries."""

import argparse
import contextlib
import statistics
import sys
import time

from crowd import Crowd, Load
from processes import raise_open_files

LOAD_NAMES = ("ack", "direct", "all", "all-10x", "ten", "one")
# What a client receives in a batch must fit into the buffers of its connection.
BATCH_BYTES = 48_000
BATCH_MESSAGES = 20
BROADCAST_BYTES = 200


def loads(clients: int, sizes: list[int]) -> list[Load]:
    return [
        Load("ack", "echo", clients, 1, sizes[0], clients),
        Load("direct", "dm", clients, 1, sizes[0], clients, "/relay-direct,"),
        Load("all", "room", clients, clients, BROADCAST_BYTES, 18),
        *(Load("ten", "room", clients, 10, size, clients // 5) for size in sizes),
        *(Load("one", "dm", clients, 1, size, clients) for size in sizes),
        Load("all-10x", "room", 10 * clients, 10 * clients, BROADCAST_BYTES, 18),
    ]


def run_round(crowd: Crowd) -> tuple[float, float]:
    """Returns the emits per second, and the share of a core that the generator used."""
    load = crowd.load
    messages = max(1, min(BATCH_MESSAGES, BATCH_BYTES // load.size))
    emits = max(messages * load.clients // load.recipients, 3 * load.in_flight)
    start = time.monotonic()
    own_start = time.process_time()
    crowd.run_batch(emits)
    seconds = time.monotonic() - start
    return emits / seconds, (time.process_time() - own_start) / seconds


def measure(urls: list[str], load: Load, rounds: int) -> tuple[float, float]:
    """Returns the medians of `run_round`, after one round as a warm-up."""
    try:
        with contextlib.closing(Crowd(urls, load)) as crowd:
            run_round(crowd)
            rates, shares = zip(*(run_round(crowd) for _ in range(rounds)), strict=True)
    except (RuntimeError, OSError) as error:
        sys.exit(f"{load.name}: {error}")
    return statistics.median(rates), statistics.median(shares)


def chosen_loads(options: argparse.Namespace) -> list[Load]:
    files = raise_open_files()
    chosen = []
    for load in loads(options.clients, options.bytes):
        if load.name not in options.loads:
            continue
        if load.clients + 100 > files:
            print(f"Skipping {load.name}: raise `ulimit -Hn` to {load.clients + 100}, or lower --clients.")
        else:
            chosen.append(load)
    return chosen


def run(options: argparse.Namespace) -> None:
    chosen = chosen_loads(options)
    print("| Load | Message, B | Emits a second | Deliveries a second | Generator, % of a core |")
    print("|" + " --- |" * 5)
    for load in chosen:
        rate, generator = measure(options.urls, load, options.rounds)
        cells = f"{rate:,.0f} | {rate * load.recipients:,.0f} | {100 * generator:.0f}"
        print(f"| {load.name} | {load.size} | {cells} |", flush=True)
