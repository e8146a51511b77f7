"""Writes the speed tables in README.md and the manual from results.json."""

import argparse
import json
import re
import statistics
import sys
from pathlib import Path
from typing import Any

from closed_loop import PEER, PLAIN, cells
from processes import HERE
from summary import CPU, FAULTS, REDIS_PAIRS
from wide import PUBLISHED_INTERFACES, PUBLISHED_ROWS

ROOT = HERE.parent.parent
RESULTS = HERE / "results.json"
LOADS = {
    "bcast-max": "Broadcasts to 1,000 clients, saturating the servers",
    "echo-wave": "Events with acks, saturating the servers",
    "own": "1,000 replies per second",
    "dm": "1,000 private messages per second",
    "room": "1,000 emits per second to rooms of ten",
    "blend": "1,000 emits per second: a third each of replies, private messages and room emits",
    "login": "100 new connections per second",
}
README_LOADS = ("bcast-max", "echo-wave", "own", "dm", "blend")
COLUMNS = {
    "3 Node, Redis": "Plain Redis",
    "3 Flotilla, init, no recovery": "Workers without recovery",
    "3 Node, Redis Streams": "Redis Streams",
    "3 Flotilla, init": "Workers with recovery",
}
GROWTH_LOADS = {
    "mix": "Empty handlers",
    "busy": "0.6 ms of CPU time per handler",
}
SYSTEMS = {PLAIN: "Flotilla", PEER: "Plain Redis"}

Results = dict[str, Any]


def rounded(figure: float, digits: int) -> float:
    return float(f"{figure:.{digits}g}")


def medians(rounds: list[dict[str, Any]]) -> dict[str, float]:
    """Rounded as the manual prints them, so that its ratios follow from its figures."""
    if faults := [fault for fault in FAULTS if any(row.get(fault) for row in rounds)]:
        sys.exit(f"a round has messages that were {', '.join(faults)}; measure again")
    return {
        CPU: rounded(statistics.median(row[CPU] for row in rounds), 3),
        "latency_ms": rounded(statistics.median(row["latency_micros"]["p50"] for row in rounds) / 1000, 2),
    }


def table(headings: list[str], rows: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in [headings, ["---"] * len(headings), *rows])


def ratio_table(headline: Results) -> str:
    def ratios(columns: Results) -> list[str]:
        return [f"{columns[ours][CPU] / columns[theirs][CPU]:.1f}" for ours, theirs in REDIS_PAIRS.values()]

    headings = ["Load", "Without recovery, relative to plain Redis", "With recovery, relative to Redis Streams"]
    return table(headings, [[LOADS[load], *ratios(headline[load])] for load in README_LOADS if load in headline])


def cost_table(headline: Results) -> str:
    def costs(columns: Results) -> list[str]:
        return [f"{columns[name][CPU]:,g} / {columns[name]['latency_ms']:,g}" for name in COLUMNS]

    return table(
        ["Load", *COLUMNS.values()], [[LOADS[load], *costs(headline[load])] for load in LOADS if load in headline]
    )


def wide_ratios(sides: Results) -> dict[str, float]:
    ours, theirs = sides["flotilla"], sides["peer"]
    return {
        "cpu": rounded(ours["cpu_micros"] / theirs["cpu_micros"], 2),
        "latency": rounded(ours["latency_ms"] / theirs["latency_ms"], 2),
    }


def wide_table(wide: Results) -> str:
    def ratio(figure: float) -> str:
        return f"{figure:.0f}" if figure >= 10 else f"{figure:.1f}" if figure >= 0.1 else f"{figure:.2f}"

    rows = [
        [PUBLISHED_ROWS[name], *(f"{ratio(it['cpu'])} / {ratio(it['latency'])}" for it in interfaces.values())]
        for name, interfaces in wide.items()
    ]
    return table(["Operation", *PUBLISHED_INTERFACES.values()], rows)


def growth_table(growth: Results) -> str:
    rows = []
    for load, description in GROWTH_LOADS.items():
        for system, name in SYSTEMS.items():
            own = [row for row in growth["steady"] if (row["load"], row["system"]) == (load, system)]
            in_thousands = [row | {"per_second": row["per_second"] / 1000} for row in own]
            rows += [[description, name, *cells(in_thousands, digits=2)]] if own else []
    sizes = [f"{count} servers" for count in sorted({row["nodes"] for row in growth["steady"]})]
    return table(["Estimated thousands of operations per second", "System", *sizes, "Gain"], rows)


def with_tables(path: Path, *tables: str) -> str:
    """Each table replaces the one that has the same second heading."""
    text = path.read_text()
    for new in tables:
        heading = new.split(" | ")[1]
        old = re.search(rf"^\|[^|\n]+\| {re.escape(heading)} \|.*\n(\|.*\n)+", text, re.MULTILINE)
        if not old:
            sys.exit(f"{path} has no table with the heading {heading!r}")
        text = text[: old.start()] + new + text[old.end() :]
    return text


def files(results: Results) -> dict[Path, str]:
    headline, readme, manual = results["headline"], ROOT / "README.md", ROOT / "docs/reference/performance.md"
    return {
        readme: with_tables(readme, ratio_table(headline)),
        manual: with_tables(manual, cost_table(headline), wide_table(results["wide"]), growth_table(results["growth"])),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--headline", type=Path, help="first takes the results of compare.py --headline --json")
    parser.add_argument("--wide", type=Path, help="first takes the results of compare.py --wide --json")
    parser.add_argument("--steady", type=Path, help="first takes the results of growth.py --steady-json")
    parser.add_argument("--check", action="store_true", help="writes nothing, and fails if a file would change")
    options = parser.parse_args()
    results = json.loads(RESULTS.read_text())
    try:
        if options.headline:
            reports = json.loads(options.headline.read_text())
            results["headline"] = {load: {name: medians(reports[load][name]) for name in COLUMNS} for load in LOADS}
        if options.wide:
            rows = json.loads(options.wide.read_text())
            results["wide"] = {
                name: {interface: wide_ratios(rows[f"{interface}/{name}"]) for interface in PUBLISHED_INTERFACES}
                for name in PUBLISHED_ROWS
            }
        if options.steady:
            results["growth"] = json.loads(options.steady.read_text())
        wanted = files(results)
    except (OSError, ValueError, TypeError) as error:
        parser.error(str(error))
    except KeyError as error:
        parser.error(f"the results lack {error}; measure them as cluster-tests/compare/README.md says")
    # Each measurement gets one line.
    wanted[RESULTS] = re.sub(r"\{[^{}]+\}", lambda row: " ".join(row[0].split()), json.dumps(results, indent=1)) + "\n"
    for path, text in wanted.items():
        if options.check and path.read_text() != text:
            sys.exit(
                f"{path.relative_to(ROOT)} differs from the results; run: python3 cluster-tests/compare/figures.py"
            )
        if not options.check:
            path.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
