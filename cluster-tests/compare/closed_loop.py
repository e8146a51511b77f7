"""Measures the rate that a cluster carries at a mean latency of 25 ms.

Each machine gets the same share of a core, and its clocks run as much slower, so that it behaves like a whole core in
slow motion. A closed loop holds the latency. All sizes run at the same time, and rates are scaled to a whole core.
"""

import argparse
import contextlib
import json
import math
import multiprocessing
import os
import shutil
import signal
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from typing import Any

from loop_crowd import LoopCrowd, Totals
from processes import WORKERS, cap, cpu_micros, raise_open_files
from sites import STREAMS, Nodes, Site, has_peer, start_flotilla, start_redis_site
from slow_clock import SlowClock

FLOTILLA = "Flotilla"
PLAIN = "Flotilla without recovery"
PEER = "Node.js with Redis"
SYSTEMS = {"plain": PLAIN, "redis": PEER, "recovery": FLOTILLA, "streams": STREAMS}
# These run on Node.js. The loads `ten` and `one` have Rust handlers.
NODE_LOADS = ("mix", "busy", "all")
MIX_BYTES = 200
LATENCY_SECONDS = 0.025
# Each step corrects the number of deliveries in flight, and lasts for this many latencies.
STEP_LATENCIES, SETTLING_STEPS, MEASURED_STEPS = 5, 6, 8
# The deliveries in flight for three servers, at the first step.
FIRST_IN_FLIGHT = {"mix": 800, "busy": 200, "all": 10_000, "ten": 4000, "one": 1200}
# V8 compiles a function after thousands of calls. So each server gets these deliveries before it is capped.
WARM_UP_DELIVERIES = {"mix": 27_000, "busy": 500, "all": 30_000, "ten": 60_000, "one": 6000}
# The generators and the kernel need the rest.
MAX_SHARE_OF_CORES = 0.7
# A generator that uses more than this share of a core may be the bottleneck.
BUSY_GENERATOR = 0.8

# A load, and the size of its messages.
Load = tuple[str, int]
Row = dict[str, Any]


@contextlib.contextmanager
def failing_together(together: threading.Barrier) -> Iterator[None]:
    """An error breaks the barrier, which ends this block in the other processes without an error."""
    try:
        yield
    except threading.BrokenBarrierError:
        pass
    except BaseException:
        together.abort()
        raise


def warm_up(crowd: LoopCrowd, load: Load) -> None:
    left = WARM_UP_DELIVERIES[load[0]] * len(crowd.urls)
    while left > 0:
        left -= run_step(crowd, load, FIRST_IN_FLIGHT[load[0]], 0.5).deliveries
    crowd.drain()


def run_step(crowd: LoopCrowd, load: Load, in_flight: float, seconds: float) -> Totals:
    """Lasts longer if nothing arrives in time, and fails if that goes on."""
    totals = crowd.run_loop(*load, in_flight, seconds)
    if not totals.deliveries:
        start = time.monotonic()
        totals.deliveries = crowd.missing
        crowd.drain()
        totals.seconds += time.monotonic() - start
    return totals


def hold_latency(crowd: LoopCrowd, site: Site, load: Load, cores: float) -> Row:
    latency = LATENCY_SECONDS / cores
    in_flight = FIRST_IN_FLIGHT[load[0]] * math.sqrt(len(site.urls) / 3)

    def run_steps(count: int) -> Totals:
        nonlocal in_flight
        steps = []
        for _ in range(count):
            steps.append(step := run_step(crowd, load, in_flight, STEP_LATENCIES * latency))
            in_flight *= min(2, max(0.5, latency * step.deliveries / step.waited_seconds))
        return Totals(*map(sum, zip(*(vars(step).values() for step in steps), strict=True)))

    def cpu_seconds() -> list[float]:
        return [sum(map(cpu_micros, machine)) / 1e6 for machine in site.machines]

    run_steps(SETTLING_STEPS)
    before, own_before = cpu_seconds(), time.process_time()
    totals = run_steps(MEASURED_STEPS)
    used = [(end - start) / totals.seconds / cores for start, end in zip(before, cpu_seconds(), strict=True)]
    generator = (time.process_time() - own_before) / totals.seconds
    crowd.drain()
    return {
        "load": load[0],
        "bytes": load[1],
        "nodes": len(site.urls),
        # A larger cluster has more clients, so its broadcasts are larger.
        "per_second": round((totals.deliveries if load[0] == "all" else totals.actions) / totals.seconds / cores),
        "is_lower_bound": generator > BUSY_GENERATOR,
        "latency_ms": round(1000 * cores * totals.waited_seconds / totals.deliveries, 1),
        "busiest_machine": round(max(used), 2),
    }


def wait_for_others(crowd: LoopCrowd, together: threading.Barrier) -> None:
    """Answers pings meanwhile, because a larger cluster can take a minute longer to warm up."""
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(together.wait)
        while not waiting.done():
            crowd.read(0.05)
        waiting.result()


def generate(site: Site, loads: list[Load], options: argparse.Namespace, together: threading.Barrier) -> list[Row]:
    """Runs in a process of its own. The machines are slowed between the first two waits."""
    clients = options.clients_per_node * len(site.urls)
    with failing_together(together), contextlib.closing(LoopCrowd(site.urls, clients)) as crowd:
        for name in dict.fromkeys([*(["mix"] if loads[0][0] in NODE_LOADS else []), *(name for name, _ in loads)]):
            warm_up(crowd, (name, MIX_BYTES))
        wait_for_others(crowd, together)
        rows = []
        for load in loads:
            together.wait()
            rows.append(hold_latency(crowd, site, load, options.cap))
        together.wait()
        return rows
    return []


def kill(sites: Iterable[Site]) -> None:
    """An orderly stop would take minutes in slow motion."""
    for pid in (pid for site in sites for machine in site.machines for pid in machine):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def programs(system: str, options: argparse.Namespace) -> dict[str, str | None]:
    """What runs at the same time, by name. The official server has no program."""
    if system in (PEER, STREAMS):
        return {system: None}
    return {system: options.flotilla} | ({f"{system} (baseline)": options.baseline} if options.baseline else {})


def measure_start(system: str, loads: list[Load], options: argparse.Namespace) -> list[Row]:
    with contextlib.ExitStack() as groups, contextlib.ExitStack() as running:
        clock = SlowClock(running)

        def start(name: str, binary: str | None, count: int) -> Site:
            if not binary:
                return start_redis_site(running, system, count, clock.variables)
            workers = WORKERS if name == system else options.baseline_workers
            nodes = Nodes(binary, has_workers=loads[0][0] in NODE_LOADS, has_recovery=system != PLAIN, workers=workers)
            return start_flotilla(running, nodes, count, clock.variables)

        chosen = programs(system, options).items()
        sites = [(name, start(name, binary, count)) for name, binary in chosen for count in options.nodes]
        running.callback(kill, [site for _, site in sites])
        with multiprocessing.Manager() as manager, ProcessPoolExecutor(len(sites)) as pool:
            together = manager.Barrier(len(sites) + 1)
            jobs = [(name, pool.submit(generate, site, loads, options, together)) for name, site in sites]
            with failing_together(together):
                together.wait()
                clock.slow_down(1 / options.cap)
                for machine in (machine for _, site in sites for machine in site.machines):
                    cap(groups, options.cgroup, machine, options.cap)
                for _ in range(len(loads) + 1):
                    together.wait()
            try:
                return [{"system": name} | row for name, job in jobs for row in job.result()]
            except (RuntimeError, OSError) as error:
                sys.exit(f"steady rate of {system}: {error}")


def chosen_runs(options: argparse.Namespace) -> list[tuple[str, list[Load]]]:
    """Each system with the loads for one start."""
    on_node = [(name, MIX_BYTES) for name in NODE_LOADS if name in options.loads]
    if on_node and not has_peer():
        print("Skipping mix, busy and all: they need node, redis-server, and `npm ci` in cluster-tests/compare.")
        on_node = []
    sizes = {"ten": options.bytes[:1], "one": options.bytes}
    on_rust = [(name, size) for name in sizes if name in options.loads for size in sizes[name]]
    systems = [SYSTEMS[name] for name in options.systems]
    runs = [(system, on_node) for system in systems] + [(system, on_rust) for system in systems if system == FLOTILLA]
    return [(system, loads) for system, loads in runs if loads]


def missing_need(options: argparse.Namespace) -> str | None:
    files = options.clients_per_node * max(options.nodes) + 500
    if not options.cgroup:
        return "they need cgroups, which give all machines the same CPU time. Pass --cgroup /sys/fs/cgroup/cpu"
    if not shutil.which("cc"):
        return "they need a C compiler as `cc`, for the library that slows the clocks"
    if raise_open_files() < files:
        return f"raise `ulimit -Hn` to {files}, or lower --clients-per-node"
    return None


def span(figures: list[float], digits: int) -> str:
    """The lowest and the highest figure, each with this many significant digits."""
    rounded = sorted({float(f"{figure:.{digits}g}") for figure in (min(figures), max(figures))})
    return " to ".join(f"{figure:,.{max(0, digits - 1 - math.floor(math.log10(figure or 1)))}f}" for figure in rounded)


def cells(rows: list[Row], digits: int = 3) -> list[str]:
    """For one system and load: the rates of each size, and the growth within each start."""
    counts = sorted({row["nodes"] for row in rows})
    starts = {count: [row for row in rows if row["nodes"] == count] for count in counts}
    rates = [
        "at least " * any(row["is_lower_bound"] for row in own) + span([row["per_second"] for row in own], digits)
        for own in starts.values()
    ]
    pairs = zip(starts[counts[0]], starts[counts[-1]], strict=True)
    return [*rates, span([last["per_second"] / first["per_second"] for first, last in pairs], digits)]


def print_table(table: list[Row], options: argparse.Namespace) -> None:
    print(f"\nEach cell: actions a second (all: deliveries), at a mean latency of {1000 * LATENCY_SECONDS:g} ms.")
    print(
        f"Both are scaled to a whole core for each machine, from {options.cap:g} cores and clocks that are as slow.\n"
    )
    sizes = " | ".join(f"{count} servers" for count in options.nodes)
    print("| System | Load | Message, B |", sizes, "| Growth | Latency, ms |")
    print("|" + " --- |" * (5 + len(options.nodes)))
    groups: dict[tuple[str, str, int], list[Row]] = {}
    for row in table:
        groups.setdefault((row["system"], row["load"], row["bytes"]), []).append(row)
    for key, rows in groups.items():
        print("|", " | ".join([*map(str, key), *cells(rows), span([row["latency_ms"] for row in rows], 2)]), "|")


def run(options: argparse.Namespace) -> None:
    options.nodes = sorted(set(options.nodes or [3, 9]))
    if need := missing_need(options):
        print(f"\nSkipping the steady rates: {need}.")
        if options.only:
            sys.exit(1)
        return
    cores = sum(options.nodes) * options.cap * (2 if options.baseline else 1)
    if cores > MAX_SHARE_OF_CORES * len(os.sched_getaffinity(0)):
        print(
            f"Warning: the servers get {cores:.2g} cores, so they will compete. Lower --cap, or choose fewer --nodes."
        )
    table: list[Row] = []
    runs = chosen_runs(options)
    for start in range(options.starts):
        for system, loads in runs:
            rows = [row | {"start": start} for row in measure_start(system, loads, options)]
            print(*(f"Measured: {json.dumps(row)}" for row in rows), sep="\n", file=sys.stderr)
            table += rows
            if options.steady_json:
                options.steady_json.write_text(json.dumps({"cap": options.cap, "steady": table}, indent=1))
    # The table comes last, because the workers log their start.
    print_table(table, options)
