"""Draws the charts of the manual as SVG, from the JSON files of compare.py and growth.py."""

import argparse
import json
import math
import statistics
import sys
from dataclasses import dataclass
from html import escape
from pathlib import Path
from typing import Any

WIDTH = 820
STYLE = """
    text { font-size: 12px; font-family: system-ui, "DejaVu Sans", sans-serif; fill: #1b2733 }
    .note { fill: #4c5b69 }
    .name { font-size: 14px; font-weight: bold }
"""
BLUE, LIGHT_BLUE, GREY, GRID, INK = "#0b6e8f", "#7fc0d6", "#98a4af", "#e4e8ec", "#1b2733"
CAPACITY_LOADS = {
    "ack": "Events with acks",
    "direct": "Direct emits to one client",
    "all-10x": "Broadcasts to {clients:,} clients",
    "all": "Broadcasts to {clients:,} clients",
    "ten": "Emits to rooms of ten, {bytes:,} B",
    "one": "Emits to one client, {bytes:,} B",
}
LEADER_COSTS = {"leader_sent_bytes": "bytes sent", "leader_cpu_micros": "CPU time in µs"}


@dataclass
class Comparison:
    """Which columns of compare.py a chart shows, with labels and colours. It has the loads of the first server."""

    title: str
    reference: str
    servers: dict[str, tuple[str, str]]


COMPARISONS = {
    "comparison": Comparison(
        "CPU time of three servers, as a ratio to socketioxide with Redis",
        "3 socketioxide, Redis",
        {
            "3 Flotilla, fsync": ("Rust handlers", BLUE),
            "3 Node, Redis": ("Socket.IO for Node.js, Redis", GREY),
        },
    ),
    "workers": Comparison(
        "CPU time of a Node.js application on three servers, as a ratio to plain Redis",
        "3 Node, Redis",
        {
            "3 Flotilla, init, no recovery": ("Workers, no recovery", LIGHT_BLUE),
            "3 Flotilla, init": ("Workers, recovery", BLUE),
            "3 Node, Redis Streams": ("Redis Streams, recovery", GREY),
        },
    ),
}
# `idle` measures memory, and `ack` has the CPU time of `dm`.
LOADS_WITHOUT_BARS = ("idle", "ack")


class Chart:
    def __init__(self, title: str, note: str, legend: dict[str, str]) -> None:
        self.title = title
        self.shapes: list[str] = []
        self.text(20, 30, title, style="name")
        self.text(20, 50, note, style="note")
        for place, (name, colour) in enumerate(legend.items()):
            self.box(20 + 180 * place, 64, 12, 12, colour)
            self.text(38 + 180 * place, 74, name)

    def text(self, x: float, y: float, text: str, anchor: str = "start", style: str = "") -> None:
        styled = f' class="{style}"' if style else ""
        self.shapes.append(f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}"{styled}>{escape(text)}</text>')

    def box(self, x: float, y: float, width: float, height: float, colour: str) -> None:
        self.shapes.append(f'<rect x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{height:.1f}" fill="{colour}"/>')

    def svg(self, height: float) -> str:
        size = f'viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" height="{height}"'
        lines = [
            f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">',
            f"<title>{escape(self.title)}</title>",
            f"<style>{STYLE}  </style>",
            f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="8" fill="#fff" stroke="#d5dbe1"/>',
            *self.shapes,
        ]
        return "\n  ".join(lines) + "\n</svg>\n"


def comparison(reports: dict[str, dict[str, list[dict[str, Any]]]], shown: Comparison) -> str:
    """Bars begin at the ratio 1, on a logarithmic scale: half and double are equally long."""
    ratios: dict[str, dict[str, float]] = {}
    for load, columns in reports.items():
        if load in LOADS_WITHOUT_BARS or next(iter(shown.servers)) not in columns:
            continue
        if shown.reference not in columns:
            sys.exit(f"the load {load} was not measured with {shown.reference!r}; change --only of compare.py")
        cpu = {name: statistics.median(row["server_cpu_micros_each"] for row in columns[name]) for name in columns}
        ratios[load] = {name: cpu[name] / cpu[shown.reference] for name in shown.servers if name in cpu}
    powers = [math.log2(ratio) for bars in ratios.values() for ratio in bars.values()]
    if not powers:
        sys.exit(f"the file has no CPU time of {' or '.join(map(repr, shown.servers))}")
    lowest, highest = min(-1, math.floor(min(powers))), max(1, math.ceil(max(powers)))
    servers = [name for name in shown.servers if any(name in bars for bars in ratios.values())]
    chart = Chart(
        shown.title,
        "For each delivery, ack or connection. Less is better.",
        dict(shown.servers[name] for name in servers),
    )
    top, bar, row = 96, 13, 13 * len(servers) + 12
    bottom = top + row * len(ratios)

    left_edge = max(150, 60 + 6.5 * max(map(len, ratios)))

    def x_of(ratio: float) -> float:
        return left_edge + (WIDTH - 60 - left_edge) * (math.log2(ratio) - lowest) / (highest - lowest)

    for power in range(lowest, highest + 1):
        chart.box(x_of(2**power), top, 1, bottom - top, GRID)
        chart.text(x_of(2**power), bottom + 16, f"{2**power}" if power >= 0 else f"1/{2**-power}", "middle", "note")
    for place, (load, bars) in enumerate(ratios.items()):
        chart.text(20, top + row * (place + 0.5) + 4, load)
        for number, (name, ratio) in enumerate(bars.items()):
            y, (left, right) = top + row * place + 6 + bar * number, sorted((x_of(1), x_of(ratio)))
            chart.box(left, y, right - left, bar - 2, shown.servers[name][1])
            x, anchor = (left - 5, "end") if ratio < 1 else (right + 5, "start")
            chart.text(x, y + 10, f"{ratio:.1f}" if ratio < 10 else f"{ratio:.0f}", anchor)
    chart.box(x_of(1), top, 1, bottom - top, INK)
    return chart.svg(bottom + 32)


def growth(table: list[dict[str, Any]]) -> str:
    """A row of panels for each size of a message, and a column for each cost of the leader."""
    counts, sizes = (sorted({row[key] for row in table}) for key in ("nodes", "bytes"))
    colours = dict(zip(dict.fromkeys(row["variant"] for row in table), (BLUE, GREY), strict=True))
    chart = Chart(
        "What one emit costs the leader, as the cluster grows",
        "A message to a client on another node, under load. Less is better.",
        dict(reversed(colours.items())),
    )
    width, height, tallest = 380, 200, 120
    step = width / len(counts)
    bar = min(40, step * 0.42)
    for line, size in enumerate(sizes):
        rows = [row for row in table if row["bytes"] == size]
        for column, (key, name) in enumerate(LEADER_COSTS.items()):
            left, top = 20 + (width + 20) * column, 112 + height * line
            base, most = top + tallest + 30, max(row[key] for row in rows)
            chart.text(left, top, f"Message of {size:,} bytes: {name}", style="name")
            for row in rows:
                middle = left + step * (counts.index(row["nodes"]) + 0.5)
                x, tall = middle - bar * list(colours).index(row["variant"]), tallest * max(0, row[key]) / most
                chart.box(x + 1, base - tall, bar - 2, tall, colours[row["variant"]])
                figure = f"{row[key]:,.0f}" if row[key] >= 10 else f"{row[key]:.1f}"
                chart.text(x + bar / 2, base - tall - 4, figure, "middle")
            chart.box(left, base, width, 1, INK)
            for place, count in enumerate(counts):
                chart.text(left + step * (place + 0.5), base + 17, f"{count} nodes", "middle", "note")
    return chart.svg(96 + height * len(sizes))


def capacity(table: list[dict[str, Any]]) -> str:
    """A group of bars for each load: Flotilla's larger sizes, and the largest size of each other system."""
    smallest, *larger = sorted({row["nodes"] for row in table})
    if not larger:
        sys.exit("the file has only one size of cluster")
    own = table[0]["system"]
    colours = {(own, count): BLUE if count == larger[-1] else LIGHT_BLUE for count in larger}
    colours |= {(row["system"], larger[-1]): GREY for row in table if row["system"] != own}
    costs: dict[str, dict[tuple[str, int], float]] = {}
    for row in sorted(table, key=lambda row: list(CAPACITY_LOADS).index(row["load"])):
        costs.setdefault(CAPACITY_LOADS[row["load"]].format(**row), {})[row["system"], row["nodes"]] = row["process"]
    chart = Chart(
        f"Capacity, as a multiple of that of {smallest} servers of the same kind",
        "Calculated from the CPU time of the busiest process. All servers ran on one machine. More is better.",
        {f"{system}, {count} servers": colour for (system, count), colour in colours.items()},
    )
    top, left, bar = 96, 290, 13
    height = bar * len(colours) + 12
    bottom = top + height * len(costs)
    ideal = math.ceil(larger[-1] / smallest)
    unit = (WIDTH - left - 90) / ideal
    for multiple in range(ideal + 1):
        chart.box(left + unit * multiple, top, 1, bottom - top, GREY if multiple == 1 else GRID)
        chart.text(left + unit * multiple, bottom + 16, f"{multiple}", "middle", "note")
    for place, (label, cost) in enumerate(costs.items()):
        chart.text(20, top + height * (place + 0.5) + 4, label)
        for number, (system, count) in enumerate(key for key in colours if key in cost):
            ratio = cost[system, smallest] / cost[system, count]
            y = top + height * place + 6 + bar * number
            chart.box(left, y, unit * ratio, bar - 2, colours[system, count])
            chart.text(left + unit * ratio + 5, y + 10, f"{ratio:.1f}")
    return chart.svg(bottom + 32)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("chart", choices=(*COMPARISONS, "growth", "capacity"))
    parser.add_argument("json", type=Path, help="what compare.py or growth.py has written with --json")
    parser.add_argument("svg", type=Path)
    options = parser.parse_args()
    try:
        figures = json.loads(options.json.read_text())
    except (OSError, ValueError) as error:
        parser.error(f"{options.json}: {error}")
    if options.chart == "capacity" and "capacity" in figures:
        options.svg.write_text(capacity(figures["capacity"]), encoding="utf-8")
    elif options.chart in COMPARISONS and isinstance(figures, dict) and "capacity" not in figures:
        options.svg.write_text(comparison(figures, COMPARISONS[options.chart]), encoding="utf-8")
    elif options.chart == "growth" and isinstance(figures, list):
        options.svg.write_text(growth(figures), encoding="utf-8")
    else:
        parser.error(f"{options.json} does not have the figures of the chart {options.chart}")


if __name__ == "__main__":
    main()
