"""Finds the highest steady rate at which a cluster makes 99 % of its deliveries within a bound.

This is the method for --urls and --bound-ms. Machines that it starts get the same share of a core, but keep their
clocks. The bound grows by the inverse of that share, and rates are scaled to a whole core. All sizes run together.
"""

import argparse
import contextlib
import json
import math
import multiprocessing
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, dataclass

from capacity import DEFAULT_CAP, FLOTILLA, PEER, has_peer
from processes import cap, raise_open_files
from schedule import ScheduledCrowd
from sites import STREAMS, Nodes, Site, start_flotilla, start_redis_site

DEFAULT_BOUND_MS = 50
# The first rate of each search, for three machines with one core each.
FIRST_RATES = {"mix": 9000, "ten": 18_000, "one": 50_000}
MIX_BYTES = 200
# The search widens by this factor until it has a rate that holds and one that fails, and then narrows to PRECISION.
WIDENING, PRECISION, MAX_STEPS = 1.4, 1.05, 24
# A rate above the capacity builds a backlog, which must exceed the bound within a step.
BOUNDS_IN_STEP, MIN_STEP_SECONDS = 10, 5
# This rate for each server lets V8 compile, and fills the recovery window.
WARM_UP_RATE, WARM_UP_SECONDS = 500, 16
# The first steps under a cap can fail far below the capacity. So half of the first rate runs there for this time.
SETTLING_SECONDS = 30
BUSY_GENERATOR = 0.8

# A load, and the size of its messages.
Load = tuple[str, int]


@dataclass
class Rate:
    """Actions a second. 0 if no rate has held."""

    per_second: float
    # Whether the cluster may carry more, because the generator was the limit.
    is_lower_bound: bool


def first_rate(crowd: ScheduledCrowd, load: Load, cores: float) -> float:
    return FIRST_RATES[load[0]] * cores * math.sqrt(len(crowd.urls) / 3)


def warm_up(crowd: ScheduledCrowd, load: Load, rate: float, seconds: float) -> None:
    """Waits for the deliveries of each second, so that a slower system builds no backlog."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        crowd.run_step(*load, rate, 1, math.inf)


def search(crowd: ScheduledCrowd, load: Load, cores: float, bound: float) -> Rate:
    held, failed, is_busy = 0.0, math.inf, True
    rate = first_rate(crowd, load, cores)
    for _ in range(MAX_STEPS):
        step = crowd.run_step(*load, rate, max(MIN_STEP_SECONDS, BOUNDS_IN_STEP * bound), bound)
        is_repeated = rate == failed
        if step.holds:
            held, failed = rate, math.inf if is_repeated else failed
        else:
            failed, is_busy = rate, step.generator > BUSY_GENERATOR
        if failed > held * PRECISION:
            rate = rate / WIDENING if not held else rate * WIDENING if failed == math.inf else math.sqrt(held * failed)
        elif is_repeated:
            break
        else:
            # One pause of a machine can fail a step, so the limit must fail twice.
            rate = failed
    return Rate(held / cores, is_busy)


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


def generate(
    site: Site, loads: list[Load], options: argparse.Namespace, together: threading.Barrier
) -> dict[Load, Rate]:
    """Runs in a process of its own. The caps are set between the two waits."""
    cores = options.cap if site.machines else 1
    clients = options.clients_per_node * len(site.urls)
    with failing_together(together), contextlib.closing(ScheduledCrowd(site.urls, clients)) as crowd:
        if not site.machines and ("mix", MIX_BYTES) in loads and not crowd.has_logins():
            print("Skipping mix: it needs cluster-tests/compare/relay.mjs as the application.")
            loads = [load for load in loads if load[0] != "mix"]
        for name, _ in loads[:1]:
            first = (name if name == "mix" else "one", MIX_BYTES)
            warm_up(crowd, first, WARM_UP_RATE * len(site.urls), WARM_UP_SECONDS)
        together.wait()
        together.wait()
        if site.machines and loads[0][0] == "mix":
            warm_up(crowd, loads[0], first_rate(crowd, loads[0], cores) / 2, SETTLING_SECONDS)
        return {load: search(crowd, load, cores, options.bound_ms / 1000 / cores) for load in loads}
    return {}


def measure(
    sites: list[Site], loads: list[Load], options: argparse.Namespace, groups: contextlib.ExitStack
) -> list[dict[Load, Rate]]:
    with multiprocessing.Manager() as manager, ProcessPoolExecutor(len(sites)) as pool:
        together = manager.Barrier(len(sites) + 1)
        jobs = [pool.submit(generate, site, loads, options, together) for site in sites]
        with failing_together(together):
            together.wait()
            for machine in (machine for site in sites for machine in site.machines):
                cap(groups, options.cgroup, machine, options.cap)
            together.wait()
        try:
            return [job.result() for job in jobs]
        except (RuntimeError, OSError) as error:
            sys.exit(f"steady rate: {error}")


def cell(rate: Rate) -> str:
    return f"{'at least ' if rate.is_lower_bound else ''}{round(rate.per_second, -2):,.0f}"


def chosen_runs(options: argparse.Namespace) -> list[tuple[str, list[Load]]]:
    """Each system with the loads for one start. Only the mix has workers and peers."""
    mix = [("mix", MIX_BYTES)] if "mix" in options.loads else []
    sizes = {"ten": options.bytes[:1], "one": options.bytes}
    emits = [(name, size) for name in sizes if name in options.loads for size in sizes[name]]
    if options.urls:
        return [("running", mix + emits)] if mix or emits else []
    own = [FLOTILLA, "baseline"] if options.baseline else [FLOTILLA]
    if mix and not has_peer():
        print("Skipping mix: it needs node, redis-server, and `npm ci` in cluster-tests/compare.")
        mix = []
    runs = [(system, mix) for system in [*own, PEER, STREAMS]] + [(system, emits) for system in own]
    return [(system, loads) for system, loads in runs if loads]


def start_site(
    running: contextlib.ExitStack, system: str, count: int, loads: list[Load], options: argparse.Namespace
) -> Site:
    if options.urls:
        return Site(options.urls, [])
    if system in (PEER, STREAMS):
        return start_redis_site(running, system, count)
    binary = options.flotilla if system == FLOTILLA else options.baseline
    return start_flotilla(running, Nodes(binary, has_workers=loads[0][0] == "mix"), count)


def run(options: argparse.Namespace) -> None:
    options.cap, options.bound_ms = options.cap or DEFAULT_CAP, options.bound_ms or DEFAULT_BOUND_MS
    counts = [len(options.urls)] if options.urls else options.nodes or [3, 9]
    files = options.clients_per_node * max(counts) + 500
    if not (options.urls or options.cgroup):
        print("\nSkipping the steady rates: they need --cgroup, which gives all machines the same CPU time.")
        return
    if raise_open_files() < files:
        print(f"\nSkipping the steady rates: raise `ulimit -Hn` to {files}, or lower --clients-per-node.")
        return
    runs = chosen_runs(options)
    lines, table = [], []
    for system, loads in runs:
        with contextlib.ExitStack() as groups, contextlib.ExitStack() as running:
            sites = [start_site(running, system, count, loads, options) for count in counts]
            results = measure(sites, loads, options, groups)
        for name, size in results[0]:
            rates = [result[name, size] for result in results]
            first, last = rates[0].per_second, rates[-1].per_second
            growth = f"{last / first:.2f}" if first and len(rates) > 1 else ""
            lines.append(f"| {system} | {name} | {size} | {' | '.join(map(cell, rates))} | {growth} |")
            print(f"Measured: {lines[-1]}", file=sys.stderr)
            row = {"system": system, "load": name, "bytes": size}
            table += [row | {"nodes": count} | asdict(rate) for count, rate in zip(counts, rates, strict=True)]
    # The table comes last, because the workers log their start.
    print(f"\nEach cell: actions a second, with 99 % of the deliveries within {options.bound_ms:g} ms\n")
    print("| System | Load | Message, B |", " | ".join(f"{count} servers" for count in counts), "| Growth |")
    print("|" + " --- |" * (4 + len(counts)), *lines, sep="\n")
    if options.steady_json:
        options.steady_json.write_text(json.dumps({"steady": table}, indent=1))
