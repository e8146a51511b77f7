"""The wide table: each kind of payload, transport and call through each interface, one operation at a time."""

import argparse
import contextlib
import itertools
import json
import re
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from nodes import environment
from processes import HERE, cpu_micros, raise_open_files

ROUND_SECONDS = 0.3
WARM_UP_SECONDS = 0.6
TEXTS = ("small", "medium", "large")
STRUCTURES = ("numbers", "nested", "unicode")
BINARY = ("file-small", "file-large", "attachments")
NODE_JOB = ["node", str(HERE / "wide_job.mjs")]
PYTHON_JOB = [str(HERE / ".venv/bin/python"), str(HERE / "wide_job.py")]
# The columns and rows that docs/reference/performance.md shows.
PUBLISHED_INTERFACES = {"node": "Node.js", "asyncio": "Python asyncio"}
PUBLISHED_ROWS = {
    "ack/small": "An ack of 70 B",
    "ack/large": "An ack of 380 kB",
    "own/small": "A reply of 70 B",
    "one/small": "An emit of 70 B to a client on another server",
    "room/small": "An emit of 70 B to a room of ten",
    "room/medium": "An emit of 7 kB to a room of ten",
    "room/large": "An emit of 380 kB to a room of ten",
    "room/file-large": "A file of 400 kB to a room of ten",
    "polling/room/small": "An emit of 70 B to a room of ten, over HTTP long-polling",
    "join": "A join",
    "connect": "A new connection",
}


class Side(Protocol):
    """Flotilla, or the servers that it is compared with."""

    settings: tuple[str, ...]
    variables: dict[str, str]
    job_variables: dict[str, str]

    def servers(self, running: contextlib.ExitStack, options: argparse.Namespace) -> list[str]: ...

    def baseline(self, options: argparse.Namespace) -> "Side | None": ...


class Row(NamedTuple):
    interface: str
    name: str
    # A load of wide_clients.mjs, and its options.
    load: str
    options: dict[str, Any]


def message_rows(
    interface: str, payloads: tuple[str, ...], loads: tuple[str, ...] = ("ack", "room"), transport: str = "websocket"
) -> Iterator[Row]:
    prefix = "" if transport == "websocket" else f"{transport}/"
    for load, payload in itertools.product(loads, payloads):
        yield Row(interface, f"{prefix}{load}/{payload}", load, {"payload": payload, "transport": transport})


def common_rows(interface: str) -> Iterator[Row]:
    yield from message_rows(interface, TEXTS)
    yield from message_rows(interface, ("small",), ("own", "one"))
    yield Row(interface, "join", "join", {})
    yield Row(interface, "connect", "connect", {})


def call_rows(interface: str, *calls: str, sizes: tuple[int, ...] = (10, 1500)) -> Iterator[Row]:
    for call, sockets in itertools.product(calls, sizes):
        yield Row(interface, f"{call}/{sockets}", "call", {"call": call, "sockets": sockets})


def job_rows(interface: str, command: list[str], *ways: str) -> Iterator[Row]:
    for way in ways:
        for name, payload, emits in ("small", "small", 1), ("large", "large", 1), ("loop", "small", 2000):
            if emits > 1 or way in ("emitter", "http"):
                yield Row(
                    interface, f"{way}/{name}", "job", {"job": [*command, way], "payload": payload, "emits": emits}
                )


def rows() -> Iterator[Row]:
    yield from common_rows("node")
    yield from message_rows("node", STRUCTURES + BINARY)
    yield from message_rows("node", ("small", "large"), transport="polling")
    yield from job_rows("node", NODE_JOB, "emitter", "volatile", "http")
    yield from call_rows("node", "fetch", "join-all", "long-except", "ask", "filter")
    yield from call_rows("node", "server-side", sizes=(10,))
    yield from common_rows("tls")
    yield from common_rows("asyncio")
    yield from message_rows("asyncio", ("numbers", "file-large"))
    yield from message_rows("asyncio", ("small",), transport="polling")
    yield from job_rows("asyncio", PYTHON_JOB, "emitter", "batch", "async-batch")
    yield from call_rows("asyncio", "close-room", "ignore-queue", sizes=(1500,))
    for interface in "threads", "gevent":
        yield from common_rows(interface)
        yield from message_rows(interface, ("file-large",))
        yield from message_rows(interface, ("small",), ("beside-wait",))
    yield from common_rows("rust")
    yield from message_rows("rust", STRUCTURES)
    # socketioxide refuses a request above 100 kB.
    yield from message_rows("rust", ("small", "medium"), transport="polling")


class Clients:
    """The process with the official clients."""

    def __init__(self, running: contextlib.ExitStack) -> None:
        command, pipe = ["node", str(HERE / "wide_clients.mjs")], subprocess.PIPE
        self._process = running.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True))

    def ask(self, **request: object) -> Any:
        assert self._process.stdin and self._process.stdout
        print(json.dumps(request), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline() or sys.exit("the clients have failed"))


class Servers(NamedTuple):
    urls: list[str]
    pids: list[int]
    job_variables: dict[str, str]
    certificate: str | None


class Figures(NamedTuple):
    cpu_micros: float
    latency_ms: float


def start(side: Side, has_tls: bool, running: contextlib.ExitStack, options: argparse.Namespace) -> Servers:
    certificate = None
    if has_tls:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="flotilla-")))
        certificate, key = str(folder / "certificate.pem"), str(folder / "key.pem")
        request = "openssl req -x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=compare"
        names = ["-addext", "subjectAltName=IP:127.0.0.1", "-out", certificate, "-keyout", key]
        subprocess.run([*request.split(), *names], check=True, capture_output=True)
        side.settings = (f"listen.tls.certificate={certificate}", f"listen.tls.key={key}")
        side.variables = {"TLS_CERTIFICATE": certificate, "TLS_KEY": key}
    _, urls, _, pids, *_ = side.servers(running, options)
    urls = urls.replace("http:", "https:") if has_tls else urls
    return Servers(urls.split(","), [*map(int, pids.split(","))], environment() | side.job_variables, certificate)


def measure(row: Row, sides: list[Servers], clients: Clients, rounds: int) -> list[Figures]:
    """The sides alternate. Returns the medians of each."""
    pids: list[list[int]] = []
    for number, side in enumerate(sides):
        place = {"urls": side.urls, "env": side.job_variables, "certificate": side.certificate}
        pids.append(side.pids + clients.ask(prepare=number, load=row.load, options=row.options | place))
        clients.ask(run=number, seconds=WARM_UP_SECONDS)
    figures: list[list[Figures]] = [[] for _ in sides]
    for turn in range(rounds):
        for number in range(len(sides))[:: -1 if turn % 2 else 1]:
            before = sum(map(cpu_micros, pids[number]))
            latencies = clients.ask(run=number, seconds=ROUND_SECONDS)
            used = sum(map(cpu_micros, pids[number])) - before
            figures[number].append(Figures(used / len(latencies), statistics.median(latencies)))
    clients.ask(close=True)
    return [Figures(*map(statistics.median, zip(*each, strict=True))) for each in figures]


def cells(ours: Figures, peer: Figures, baseline: Figures | None = None) -> list[str]:
    def ratios(theirs: Figures) -> list[str]:
        return [f"{own / other:.2f}" for own, other in zip(ours, theirs, strict=True)]

    costs = [f"{it.cpu_micros:.0f} / {it.latency_ms:.2f}" for it in (ours, peer)]
    return ratios(peer) + costs + (ratios(baseline) if baseline else [])


def print_table(pairs: dict[str, tuple[Side, Side]], options: argparse.Namespace) -> None:
    """`pairs` has Flotilla and its peer for each interface."""
    chosen = [row for row in rows() if re.search(options.wide, f"{row.interface}/{row.name}")]
    if not chosen:
        sys.exit("no row matches --wide. The rows are:\n" + "\n".join(f"{it.interface}/{it.name}" for it in rows()))
    if options.headline:
        chosen = [row for row in chosen if row.interface in PUBLISHED_INTERFACES and row.name in PUBLISHED_ROWS]
    raise_open_files()
    headings = ["Row", "CPU ratio", "Latency ratio", "Flotilla, µs / ms", "Peer, µs / ms"]
    if options.baseline or options.baseline_workers:
        headings += ["CPU ratio to the baseline", "Latency ratio to the baseline"]
    print("|", " | ".join(headings), "|\n|" + " --- |" * len(headings))
    report = {}
    for interface, group in itertools.groupby(chosen, lambda row: row.interface):
        flotilla, peer = pairs[interface]
        named = {"flotilla": flotilla, "peer": peer}
        if baseline := flotilla.baseline(options):
            named["baseline"] = baseline
        with contextlib.ExitStack() as running:
            sides = [start(side, interface == "tls", running, options) for side in named.values()]
            clients = Clients(running)
            for row in group:
                name, figures = f"{interface}/{row.name}", measure(row, sides, clients, options.rounds)
                print(f"| `{name}` |", " | ".join(cells(*figures)), "|", flush=True)
                report[name] = {side: each._asdict() for side, each in zip(named, figures, strict=True)}
                if options.json:
                    options.json.write_text(json.dumps(report))
