"""Measures how much more a larger cluster carries, with clients and senders on all of its servers.

Each size gets the same job. Its capacity is the inverse of the CPU time that its busiest process needs for the job.
All sizes run at the same time, because the speed of a shared machine changes between runs.
"""

import argparse
import contextlib
import json
import multiprocessing
import shutil
import statistics
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor
from typing import Any

from crowd import Cluster, Crowd, Load
from nodes import PATIENT, environment, flatten, free_port, init_settings, start_nodes
from processes import HERE, OFFICIAL, cap, cpu_micros, raise_open_files, start_plain_redis, started, thread_micros

LOAD_NAMES = ("ack", "direct", "all", "all-10x", "ten", "one")
FLOTILLA = "Flotilla"
PEER = "Node.js with Redis"
# As many as `flotilla init` chooses for five or more machines.
MAX_VOTERS = 5
DEFAULT_CAP = 0.1
# What a client receives in a batch must fit into the buffers of its connection.
BATCH_BYTES = 48_000
BATCH_MESSAGES = 20
BROADCAST_BYTES = 200
# V8 compiles a function only after thousands of calls.
PEER_WARM_UP_BATCHES = 2
COSTS = {"process": "Busiest process", "thread": "Busiest thread", "raft": "Busiest Raft thread"}

Figures = dict[str, float]


def loads(clients: int, sizes: list[int]) -> list[Load]:
    return [
        Load("ack", "echo", clients, 1, sizes[0], clients),
        Load("direct", "dm", clients, 1, sizes[0], clients, "/relay-direct,"),
        Load("all", "room", clients, clients, BROADCAST_BYTES, 18),
        *(Load("ten", "room", clients, 10, size, clients // 5) for size in sizes),
        *(Load("one", "dm", clients, 1, size, clients) for size in sizes),
        Load("all-10x", "room", 10 * clients, 10 * clients, BROADCAST_BYTES, 18),
    ]


def start_flotilla(running: contextlib.ExitStack, binary: str, count: int) -> Cluster:
    defaults = ["raft.durability=fsync", "node.scheduling=inherit"]
    settings = ["apps=relay", *defaults, *PATIENT, *flatten(init_settings(binary, ["--recovery"]))]
    nodes = start_nodes(running, binary, count, settings, max_voters=MAX_VOTERS if count >= MAX_VOTERS else 3)
    return Cluster([node.url for node in nodes], [node.pid for node in nodes])


def start_peer(running: contextlib.ExitStack, count: int) -> Cluster:
    pids, redis = start_plain_redis(running)
    env = environment() | redis | {"PING_INTERVAL_MS": "3600000"}
    ports = [free_port() for _ in range(count)]
    pids += [running.enter_context(started([*OFFICIAL, str(port)], port, env)) for port in ports]
    return Cluster([f"http://127.0.0.1:{port}" for port in ports], pids)


def run_round(crowd: Crowd, pids: list[int], together: threading.Barrier) -> Figures:
    """Returns the rate, and the CPU times for each emit in µs."""
    load = crowd.load
    messages = max(1, min(BATCH_MESSAGES, BATCH_BYTES // load.size))
    emits = max(messages * load.clients // load.recipients, 3 * load.in_flight)
    together.wait()
    processes = {pid: cpu_micros(pid) for pid in pids}
    threads = thread_micros(pids)
    start = time.monotonic()
    own_start = time.process_time()
    crowd.run_batch(emits)
    seconds = time.monotonic() - start
    spent = [(thread.name, micros - threads.get(thread, 0)) for thread, micros in thread_micros(pids).items()]
    return {
        "per_second": emits / seconds,
        "generator_percent": 100 * (time.process_time() - own_start) / seconds,
        "process": max((cpu_micros(pid) - before for pid, before in processes.items()), default=0) / emits,
        "thread": max((micros for _, micros in spent), default=0) / emits,
        "raft": max((micros for name, micros in spent if name.startswith("raft")), default=0) / emits,
    }


def generate(cluster: Cluster, load: Load, rounds: int, together: threading.Barrier) -> list[Figures]:
    """Runs in a process of its own. Returns nothing if the generator of another cluster has failed."""
    try:
        with contextlib.closing(Crowd(cluster.urls, load)) as crowd:
            figures = [run_round(crowd, cluster.pids, together) for _ in range(rounds)]
            together.wait()
            return figures
    except threading.BrokenBarrierError:
        return []
    except BaseException:
        together.abort()
        raise


def measure(clusters: list[Cluster], load: Load, rounds: int, warm_up: int = 1) -> list[Figures]:
    """Returns the medians of each cluster."""
    with multiprocessing.Manager() as manager, ProcessPoolExecutor(len(clusters)) as pool:
        together = manager.Barrier(len(clusters))
        jobs = [pool.submit(generate, cluster, load, warm_up + rounds, together) for cluster in clusters]
        try:
            results = [job.result()[warm_up:] for job in jobs]
        except (RuntimeError, OSError) as error:
            sys.exit(f"{load.name}: {error}")
    return [{key: statistics.median(row[key] for row in rows) for key in rows[0]} for rows in results]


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


def has_peer() -> bool:
    return bool(shutil.which("node") and shutil.which("redis-server")) and (HERE / "node_modules").exists()


def systems(options: argparse.Namespace) -> dict[str, str | None]:
    """The program of each system, or None for the peer."""
    found: dict[str, str | None] = {FLOTILLA: options.flotilla}
    if options.baseline:
        found["baseline"] = options.baseline
    elif has_peer():
        found[PEER] = None
    else:
        print(f"Skipping {PEER}: it needs node, redis-server, and `npm ci` in cluster-tests/compare.")
    return found


def compare_sizes(options: argparse.Namespace) -> list[dict[str, Any]]:
    counts = options.nodes or [3, 5, 9]
    chosen = chosen_loads(options)
    programs = systems(options)
    print(f"\nEach cell: µs for each emit on {' / '.join(map(str, counts))} servers (capacity, to the first size)\n")
    print("| System | Load | Message, B |", " | ".join(COSTS.values()), "|")
    print("|" + " --- |" * (3 + len(COSTS)))
    table = []
    for system, binary in programs.items():
        with contextlib.ExitStack() as groups, contextlib.ExitStack() as running:
            clusters = [start_flotilla(running, binary, n) if binary else start_peer(running, n) for n in counts]
            for pid in (pid for cluster in clusters for pid in cluster.pids if options.cgroup):
                cap(groups, options.cgroup, [pid], options.cap or DEFAULT_CAP)
            for load in (load for load in chosen if binary or not load.prefix):
                results = measure(clusters, load, options.rounds, 1 if binary else PEER_WARM_UP_BATCHES)
                cells = " | ".join(cell([figures[key] for figures in results]) for key in COSTS)
                print(f"| {system} | {load.name} | {load.size} | {cells} |", flush=True)
                table += [row(system, load, n, figures) for n, figures in zip(counts, results, strict=True)]
    return table


def load_running_cluster(options: argparse.Namespace) -> list[dict[str, Any]]:
    chosen = chosen_loads(options)
    print("| Load | Message, B | Emits a second | Deliveries a second | Generator, % of a core |")
    print("|" + " --- |" * 5)
    table = []
    for load in chosen:
        [figures] = measure([Cluster(options.urls, [])], load, options.rounds)
        rate = figures["per_second"]
        cells = f"{rate:,.0f} | {rate * load.recipients:,.0f} | {figures['generator_percent']:.0f}"
        print(f"| {load.name} | {load.size} | {cells} |", flush=True)
        table.append(row("running", load, len(options.urls), figures))
    return table


def row(system: str, load: Load, count: int, figures: Figures) -> dict[str, Any]:
    return {"system": system, "load": load.name, "bytes": load.size, "clients": load.clients, "nodes": count, **figures}


def cell(costs: list[float]) -> str:
    if not all(costs):
        return ""
    micros = " / ".join(f"{cost:.1f}" if cost < 100 else f"{cost:,.0f}" for cost in costs)
    return f"{micros} ({' / '.join(f'{costs[0] / cost:.2f}' for cost in costs)})"


def run(options: argparse.Namespace) -> None:
    table = load_running_cluster(options) if options.urls else compare_sizes(options)
    if options.capacity_json:
        options.capacity_json.write_text(json.dumps({"capacity": table}, indent=1))
