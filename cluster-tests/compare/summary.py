"""Prints the ratios, additional cores and additional milliseconds of Flotilla, from the JSON file of compare.py."""

import argparse
import json
import statistics
from collections.abc import Callable
from pathlib import Path
from typing import Any

Round = dict[str, Any]
# The rounds of each column, for each load.
Reports = dict[str, dict[str, list[Round]]]

FAULTS = ("lost", "doubled", "misordered", "split", "refused", "broken")
BASELINE = " (baseline)"
# The columns of each comparison: Flotilla, and its peer.
REDIS_PAIRS = {
    "Plain Redis": ("3 Flotilla, init, no recovery", "3 Node, Redis"),
    "Synced Streams": ("3 Flotilla, init", "3 Node, Redis Streams"),
}
RUST_PAIRS = {"socketioxide, one server": ("1 Flotilla, replicated", "1 socketioxide")}
# Deliveries or connects a second. The other loads run at full speed, so the servers do different amounts of work.
RATES = {
    "bcast": 20_000,
    "binary": 20_000,
    "room": 10_000,
    "room-20k": 20_000,
    "dm": 1000,
    "dm-10k": 10_000,
    "own": 1000,
    "blend": 4000,
    "ack": 1000,
    "login": 100,
}
# A server that delivers less than this share of the rate has fallen behind.
MIN_RATE_SHARE = 0.95
CPU = "server_cpu_micros_each"


def rate(rounds: list[Round]) -> float:
    return statistics.median(float(row["per_second"]) for row in rounds)


def keeps_up(load: str, rounds: list[Round]) -> bool:
    return rate(rounds) >= MIN_RATE_SHARE * RATES.get(load, 0)


def figures(load: str, ours: list[Round], theirs: list[Round]) -> list[str]:
    """Each figure is the median over pairs of rounds, because both rounds of a pair ran at almost the same time."""
    if not (ours and theirs and all(row.get(CPU) and row["deliveries"] for row in ours + theirs)):
        return ["", "", ""]

    def paired(figure: Callable[[Round, Round], float]) -> float:
        return statistics.median(map(figure, ours, theirs))

    ratio = paired(lambda our, their: our[CPU] / their[CPU])
    cpu_micros = paired(lambda our, their: our[CPU] - their[CPU])
    latency_micros = paired(lambda our, their: our["latency_micros"]["p50"] - their["latency_micros"]["p50"])
    has_common_rate = load in RATES and keeps_up(load, ours) and keeps_up(load, theirs)
    cores = f"{cpu_micros * RATES[load] / 1e6:+.2f}" if has_common_rate else ""
    return [f"{ratio:.2f}", cores, f"{latency_micros / 1000:+.1f}"]


def print_table(reports: Reports, pairs: dict[str, tuple[str, str]]) -> None:
    """Prints nothing if none of the pairs was measured."""
    lines = []
    for load, columns in reports.items():
        cells = []
        for ours, theirs in pairs.values():
            cells += figures(load, columns.get(ours, []), columns.get(theirs, []))
        if any(cells):
            lines.append(f"| `{load}` | {' | '.join(cells)} |")
    if lines:
        print("\n| Load |", *(f"{title}: CPU ratio | Additional cores | Additional ms |" for title in pairs))
        print("| --- |" + " --- |" * 3 * len(pairs))
        print("\n".join(lines))


def print_warnings(reports: Reports) -> None:
    for load, columns in reports.items():
        for name, rounds in columns.items():
            problems = [fault for fault in FAULTS if any(row.get(fault) for row in rounds)]
            if not keeps_up(load, rounds):
                problems.append(f"only {rate(rounds):.0f} of {RATES[load]} a second")
            if problems:
                print(f"\nWarning: `{load}` on {name}: {', '.join(problems)}")


def print_summary(reports: Reports) -> None:
    print_table(reports, REDIS_PAIRS)
    print_table(reports, RUST_PAIRS)
    baselines = sorted({name for columns in reports.values() for name in columns if name.endswith(BASELINE)})
    for name in baselines:
        print_table(reports, {name: (name.removesuffix(BASELINE), name)})
    print_warnings(reports)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("json", type=Path)
    print_summary(json.loads(parser.parse_args().json.read_text()))
