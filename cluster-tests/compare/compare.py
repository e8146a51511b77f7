"""Measures Flotilla beside socketioxide, the official server and python-socketio, without and with Redis.

`bench` puts the same load on one small application for each server. The runs alternate, so that other work on the
machine affects all servers alike. The table shows medians, and includes the CPU time of Redis. Each server is warmed
up until its cost is flat. Processes of Node.js serve all rounds and consecutive loads. The others start anew each time.
"""

import argparse
import contextlib
import copy
import json
import os
import re
import secrets
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path

import quiet
import wide
from crowd import Cluster
from nodes import environment, flatten, free_port, init_settings, start_nodes, wait_for_page
from processes import HERE, OFFICIAL, WORKERS, start_redis, start_synced_redis, started
from summary import BASELINE, FAULTS, RATES, REDIS_PAIRS, RUST_PAIRS, print_summary

SCENARIOS = (
    "idle,connect,login,echo,echo-wave,echo-200,lone,bcast,bcast-max,burst,binary,"
    "room,room-20k,rooms-max,dm,dm-10k,own,blend,ack,join,quiet"
)
CORES = sorted(os.sched_getaffinity(0))
# The loads that are a scenario of `bench` with further options.
VARIANTS = {
    "lone": ["echo", "--clients=1"],
    "echo-3": ["echo", "--clients=3"],
    "echo-200": ["echo", "--clients=200"],
    "echo-wave": ["echo", "--connect-at-once"],
    "rooms-30": ["rooms-max", "--clients=30"],
    "room-20k": ["room", f"--rate={RATES['room-20k']}"],
    "dm-10k": ["dm", f"--rate={RATES['dm-10k']}"],
}
# V8 compiles a function after thousands of calls, which takes minutes under a paced load. The first of these loads
# repeats the code that runs once for each read, and the second the code that runs for each emit. With all clients
# of `rooms-max`, a cold server on a busy machine can exit with a timeout of its Redis client.
WARM_UP_LOADS = ("echo-3", "rooms-30")
NODE_WARM_UP_SECONDS = 4
WARM_UP_SECONDS = 0.8
SHORT_START = ("--warm-up", "0.2")
# A server is warm when two runs in a row cost at least this share of the cheapest run before them.
FLAT_SHARE = 0.95
MAX_WARM_UP_RUNS = 10
DIRECT = ["--namespace", "/relay-direct", "--direct"]
FSYNC = "raft.durability=fsync"
NAMESPACES = ("/", "/login")
# What `--headline` measures: the loads of each column.
HEADLINE_LOADS = "blend,room,dm,own,login,echo-wave,bcast-max"
HEADLINE = {
    **{name: HEADLINE_LOADS for pair in REDIS_PAIRS.values() for name in pair},
    **{name: "dm,join" for pair in RUST_PAIRS.values() for name in pair},
}


class Contestant:
    """One column of the table: a number of servers of one kind."""

    def __init__(self, name, nodes, command=None, namespace=(), binary: str | None = None, settings: tuple = ()):
        self.name, self.nodes, self.command, self.namespace = name, nodes, command, namespace
        self.binary, self.settings = binary, settings
        # Environment variables: for the servers of a peer, and for a job that emits to the running servers.
        self.variables: dict[str, str] = {}
        self.job_variables: dict[str, str] = {}
        # The processes that outlive a round, and the arguments that tell `bench` about them.
        self.kept = contextlib.ExitStack()
        self.kept_servers: list[str] = []

    def baseline(self, options: argparse.Namespace) -> "Contestant | None":
        """The same column for the other version, if this is one of Flotilla."""
        if self.command or not options.baseline:
            return None
        name = self.name + BASELINE
        return Contestant(name, self.nodes, None, self.namespace, options.baseline, self.settings)

    def serves(self, scenario: str) -> bool:
        # Only the application in Node.js has the namespace of this load.
        return scenario != "login" or self.command is official

    def prepare(self, scenario: str, options: argparse.Namespace) -> Callable[[], dict]:
        """Returns a function that measures one round."""
        # Node.js takes too long to warm up for each round. Idle nodes would disturb the others with their heartbeats.
        if self.command is not official or scenario == "idle":
            return lambda: self.measure_anew(scenario, options)
        if not self.kept_servers:
            self.kept_servers = self.servers(self.kept, options)
            for load in WARM_UP_LOADS:
                self.measure([*self.kept_servers, *SHORT_START], load, NODE_WARM_UP_SECONDS, options)
        self.warm_up(self.kept_servers, scenario, options.warm_up, options)
        return lambda: self.measure(self.kept_servers, scenario, options.seconds, options)

    def stop(self) -> None:
        self.kept.close()
        self.kept_servers = []

    def measure_anew(self, scenario: str, options: argparse.Namespace) -> dict:
        with contextlib.ExitStack() as running:
            servers = self.servers(running, options)
            # `idle` measures the growth of new processes.
            if scenario != "idle":
                self.warm_up(servers, scenario, WARM_UP_SECONDS, options)
            return self.measure(servers, scenario, options.seconds, options)

    def warm_up(self, servers: list[str], scenario: str, seconds: float, options: argparse.Namespace) -> None:
        costs: list[float] = []
        while len(costs) < 3 or min(costs[-2:]) < FLAT_SHARE * min(costs[:-2]):
            if len(costs) == MAX_WARM_UP_RUNS:
                print(f"{self.name}: the cost of {scenario} still falls: {costs}", file=sys.stderr)
                return
            costs.append(cost(self.measure([*servers, *SHORT_START], scenario, seconds, options)))

    def measure(self, servers: list[str], scenario: str, seconds: float, options: argparse.Namespace) -> dict:
        with tempfile.NamedTemporaryFile(suffix=".json") as report:
            load = VARIANTS.get(scenario, [scenario])
            bench = [options.bench, "--seconds", str(seconds), "--json", report.name, "--scenario", *load, *servers]
            if options.pin:
                bench = ["taskset", "--cpu-list", str(CORES[-1]), *bench]
            done = subprocess.run(bench, env=environment(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            # Exit code 1 means lost or misordered messages. The report counts them.
            if done.returncode > 1:
                sys.exit(f"{self.name}: {done.stdout}")
            return json.load(report)["rows"][0]

    def servers(self, running, options):
        if self.command is None:
            nodes = start_nodes(running, self.binary or options.flotilla, self.nodes, ["apps=relay", *self.settings])
            return [*measured([node.url for node in nodes], [node.pid for node in nodes]), *self.namespace]
        pids, self.job_variables = self.redis(running)
        env = environment() | self.variables | self.job_variables
        urls = []
        for _ in range(self.nodes):
            port = free_port()
            pids.append(running.enter_context(started([*self.command(options), str(port)], port, env)))
            urls.append(f"http://127.0.0.1:{port}")
        # None of these servers promises that all clients receive messages in the same order.
        return [*measured(urls, pids), "--direct"]

    def redis(self, running: contextlib.ExitStack) -> tuple[list[int], dict[str, str]]:
        """Starts the Redis of this column, if any. Returns its pids, and the variables that name it to a server."""
        if not self.name.endswith("Redis"):
            return [], {}
        port = free_port()
        return [start_redis(running, port, "--appendonly", "no")], {"REDIS_URL": f"redis://127.0.0.1:{port}"}


class Streams(Contestant):
    """The official server with recovery, on a Redis with a synced log and replicas."""

    def serves(self, scenario: str) -> bool:
        # The adapter has `onlyPlaintext`.
        return scenario != "binary"

    def redis(self, running: contextlib.ExitStack) -> tuple[list[int], dict[str, str]]:
        return start_synced_redis(running)


class Gateway(Contestant):
    """Nodes that each have another server's application as their worker. The CPU time of both counts."""

    def __init__(self, name: str, nodes: int, command: Callable, delivery: str = "replicated"):
        super().__init__(name, nodes, command)
        self.delivery = delivery
        self.workers = WORKERS

    def baseline(self, options: argparse.Namespace) -> Contestant | None:
        if not (options.baseline or options.baseline_workers):
            return None
        column = copy.deepcopy(self)
        column.name += BASELINE
        column.binary = options.baseline
        column.workers = (options.baseline_workers or WORKERS).absolute()
        return column

    def application_settings(self, _options: argparse.Namespace) -> list[str]:
        return [f"namespaces.{name}.delivery={self.delivery}" for name in NAMESPACES]

    def servers(self, running, options):
        key = secrets.token_hex(16)
        settings = ["apps=gateway", "gateway.address=127.0.0.1:0", f"gateway.keys={json.dumps([key])}"]
        settings += [FSYNC, *self.application_settings(options), *self.settings]
        settings += ["push.address=127.0.0.1:0"] if options.wide is not None else []
        nodes = start_nodes(running, self.binary or options.flotilla, self.nodes, settings)
        packages = {"WORKERS": str(self.workers), "PYTHONPATH": str(self.workers / "python")}
        push_urls = ",".join(f"http://{node.addresses.get('push')}" for node in nodes)
        self.job_variables = packages | {"FLOTILLA_PUSH_URL": push_urls}
        env, scheme = environment() | packages, "ws"
        if certificate := self.variables.get("TLS_CERTIFICATE"):
            env["NODE_EXTRA_CA_CERTS"], scheme = certificate, "wss"
        pids = [node.pid for node in nodes]
        for node in nodes:
            port, link = free_port(), {"FLOTILLA_URL": f"{scheme}://{node.addresses['gateway']}", "FLOTILLA_KEY": key}
            link["FLOTILLA_HANDOVER"] = "seamless"
            pids.append(running.enter_context(started([*self.command(options), str(port)], port, env | link)))
            wait_for_page(node, "/metrics", "\nflotilla_workers 1")
        servers = measured([node.url for node in nodes], pids)
        return [*servers, "--direct"] if self.delivery == "direct" else servers


class Init(Gateway):
    """Node.js workers, on nodes with the settings that `flotilla init` writes."""

    def __init__(self, name: str, nodes: int, *flags: str) -> None:
        super().__init__(name, nodes, official)
        self.flags = flags

    def application_settings(self, options: argparse.Namespace) -> list[str]:
        settings = init_settings(self.binary or options.flotilla, self.flags)
        # `init` keeps the default scheduling, which `environment` replaces.
        return ["node.scheduling=inherit", *flatten(settings)]


def measured(urls: list[str], pids: list[int]) -> list[str]:
    return ["--urls", ",".join(urls), "--pids", ",".join(map(str, pids))]


def socketioxide(options):
    return [options.socketioxide]


def official(_options):
    return OFFICIAL


def python(_options: argparse.Namespace) -> list[str]:
    return [str(HERE / ".venv/bin/python"), str(HERE / "relay.py")]


def flask(mode: str) -> Callable[[argparse.Namespace], list[str]]:
    return lambda _options: [str(HERE / ".venv/bin/python"), str(HERE / "relay_flask.py"), mode]


def beside_redis(command: Callable[[argparse.Namespace], list[str]]) -> tuple[Contestant, Contestant]:
    return Gateway("Flotilla", 3, command), Contestant("Redis", 3, command)


WIDE_PAIRS = {
    "node": beside_redis(official),
    "tls": beside_redis(official),
    "asyncio": beside_redis(python),
    "threads": beside_redis(flask("threading")),
    "gevent": beside_redis(flask("gevent")),
    "rust": (Contestant("Flotilla", 3, settings=(FSYNC,)), Contestant("Redis", 3, socketioxide)),
}
CONTESTANTS = [
    Contestant("1 Flotilla, direct", 1, namespace=DIRECT),
    Contestant("1 Flotilla, replicated", 1),
    Contestant("1 socketioxide", 1, socketioxide),
    Contestant("1 Node", 1, official),
    Contestant("1 Node, Redis", 1, official),
    Gateway("1 Flotilla, Node worker", 1, official),
    Contestant("1 Python, Redis", 1, python),
    Gateway("1 Flotilla, Python worker", 1, python),
    Contestant("3 Flotilla, direct", 3, namespace=DIRECT),
    Contestant("3 socketioxide, Redis", 3, socketioxide),
    Contestant("3 Flotilla, replicated", 3),
    Contestant("3 Flotilla, fsync", 3, settings=(FSYNC,)),
    Contestant("3 Flotilla, fsync, no gathering", 3, settings=(FSYNC, "raft.gather_interval=0s")),
    Streams("3 Node, Redis Streams", 3, official),
    Init("3 Flotilla, init", 3, "--recovery"),
    Init("3 Flotilla, init, no recovery", 3, "--no-recovery"),
    Contestant("3 Node, Redis", 3, official),
    Gateway("3 Flotilla, Node workers", 3, official),
    Gateway("3 Flotilla, Node workers, direct", 3, official, "direct"),
    Contestant("3 Python, Redis", 3, python),
    Gateway("3 Flotilla, Python workers", 3, python),
    Gateway("3 Flotilla, Python workers, direct", 3, python, "direct"),
]


def cost(row: dict) -> float:
    return row.get("server_cpu_micros_each") or row.get("server_kib_each") or 0


def median(figures: Iterable[float]) -> str:
    middle = statistics.median(figures)
    return f"{middle:.3g}" if middle < 100 else f"{middle:.0f}"


def cell(rows: list[dict]) -> str:
    if not rows:
        return ""
    text = median(cost(row) for row in rows)
    if all("latency_micros" in row for row in rows):
        text += " · " + " / ".join(median(row["latency_micros"][at] / 1000 for row in rows) for at in ("p50", "p99"))
    faults = {fault: sum(row.get(fault) or 0 for row in rows) for fault in FAULTS}
    return text + "".join(f" ({count} {fault})" for fault, count in faults.items() if count)


def compare(contestants: list[Contestant], options: argparse.Namespace) -> None:
    """Prints one row for each load, and then the summary."""
    reports = {}
    scenarios = (options.scenario or SCENARIOS).split(",")
    for scenario in (name for name in scenarios if name != "quiet"):
        loads = {c: options.loads.get(c.name.removesuffix(BASELINE), scenario) for c in contestants}
        chosen = [c for c in contestants if scenario in loads[c].split(",") and c.serves(scenario)]
        if options.baseline_scenario and scenario not in options.baseline_scenario.split(","):
            chosen = [c for c in chosen if not c.name.endswith(BASELINE)]
        if not chosen and options.scenario:
            sys.exit(f"no chosen column has the load {scenario}; change --only, or leave out --headline")
        if not chosen:
            continue
        for contestant in contestants:
            if contestant not in chosen:
                contestant.stop()
        rows = {contestant: [] for contestant in contestants}
        measure = {contestant: contestant.prepare(scenario, options) for contestant in chosen}
        for turn in range(options.rounds):
            for contestant in chosen if turn % 2 == 0 else chosen[::-1]:
                rows[contestant].append(measure[contestant]())
        print(f"| `{scenario}` |", " | ".join(cell(rows[c]) for c in contestants), "|", flush=True)
        reports[scenario] = {c.name: rows[c] for c in chosen}
        if options.json:
            options.json.write_text(json.dumps(reports))
    print_summary(reports)
    if "quiet" in scenarios:
        compare_quiet(contestants, options)


def compare_quiet(contestants: list[Contestant], options: argparse.Namespace) -> None:
    """Measures new processes, because earlier loads would add to the memory."""
    names = {name for pair in REDIS_PAIRS.values() for name in pair}
    with contextlib.ExitStack() as running:
        clusters = {}
        for contestant in contestants:
            contestant.stop()
            if contestant.name.removesuffix(BASELINE) in names:
                _, urls, _, pids, *_ = contestant.servers(running, options)
                clusters[contestant.name] = Cluster(urls.split(","), [int(pid) for pid in pids.split(",")])
        if clusters:
            quiet.print_table(clusters)
        elif options.scenario:
            sys.exit(f"only these columns have the load quiet: {'; '.join(sorted(names))}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bench", default="target/release/bench")
    parser.add_argument("--flotilla", default="target/release/flotilla")
    parser.add_argument("--baseline", help="another build of the node, measured beside --flotilla")
    parser.add_argument("--baseline-workers", type=Path, help="the folder workers/ of another version")
    parser.add_argument("--json", type=Path, help="a file for the reports of all rounds")
    parser.add_argument("--socketioxide", default="target/compare/release/compare")
    parser.add_argument("--scenario", help="names, with commas between them")
    parser.add_argument("--baseline-scenario", help="the loads for the baseline's columns. Default: all")
    parser.add_argument("--headline", action="store_true", help="only the main loads, or the published rows of --wide")
    parser.add_argument("--wide", nargs="?", const="", metavar="REGEX", help="the wide table, or some of its rows")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--warm-up", type=float, default=NODE_WARM_UP_SECONDS, help="seconds per warm-up of Node.js")
    parser.add_argument("--only", default="", help="a regular expression for the names of the columns")
    parser.add_argument("--pin", action="store_true", help="servers on one core, the load generator on another")
    options = parser.parse_args()
    if options.wide is not None:
        return wide.print_table(WIDE_PAIRS, options)
    options.loads = HEADLINE if options.headline else {}
    contestants = [c for c in CONTESTANTS if re.search(options.only, c.name)]
    contestants = [c for c in contestants if c.name in options.loads or not options.loads]
    contestants = [column for c in contestants for column in (c, c.baseline(options)) if column]
    if options.pin:
        os.sched_setaffinity(0, CORES[:1])
    print("Each cell: µs of server CPU each (idle: KiB) · latency in ms, median / 99th percentile\n")
    print("| Load |", " | ".join(c.name for c in contestants), "|")
    print("| --- |", " --- |" * len(contestants))
    with contextlib.ExitStack() as running:
        for contestant in contestants:
            running.callback(contestant.stop)
        compare(contestants, options)


if __name__ == "__main__":
    main()
