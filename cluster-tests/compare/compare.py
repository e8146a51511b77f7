"""Measures Flotilla beside socketioxide and the official server, without and with their Redis adapters.

`bench` puts the same load on one small application for each server. The runs alternate, so that other work on the
machine affects all servers alike. The table shows medians, and includes the CPU time of Redis.
"""

import argparse
import collections
import contextlib
import json
import os
import re
import secrets
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

HERE = Path(__file__).parent
SCENARIOS = "idle,connect,echo,lone,bcast,bcast-max,burst,room,rooms-max,dm,join"
FAULTS = ("lost", "doubled", "misordered", "split", "refused", "broken")
CORES = sorted(os.sched_getaffinity(0))
LONE = ["--scenario", "echo", "--clients", "1"]
DIRECT = ["--namespace", "/relay-direct", "--direct"]
RECENT_PORTS: collections.deque[int] = collections.deque(maxlen=64)


def free_port() -> int:
    """The system may offer a port again before the server that got it listens, so recent ports are skipped."""
    while True:
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            port = probe.getsockname()[1]
        if port not in RECENT_PORTS:
            RECENT_PORTS.append(port)
            return port


def wait_for(port, process):
    """Waits until the server listens. Exits if the server ends first."""
    while process.poll() is None:
        with contextlib.suppress(OSError):
            return socket.create_connection(("127.0.0.1", port), 0.2).close()
        time.sleep(0.05)
    sys.exit(f"{process.args[0]} has ended with {process.returncode}")


@contextlib.contextmanager
def started(command, port, env):
    process = subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL)
    try:
        wait_for(port, process)
        yield process.pid
    finally:
        process.terminate()
        process.wait()


class Contestant:
    """One column of the table: a number of servers of one kind."""

    def __init__(self, name, nodes, command=None, namespace=(), binary: str | None = None):
        self.name, self.nodes, self.command, self.namespace = name, nodes, command, namespace
        self.binary = binary

    def is_started_by_bench(self) -> bool:
        return self.command is None

    def measure(self, scenario, options):
        with contextlib.ExitStack() as running, tempfile.NamedTemporaryFile(suffix=".json") as report:
            bench = [options.bench, "--seconds", str(options.seconds), "--json", report.name]
            bench += LONE if scenario == "lone" else ["--scenario", scenario]
            bench += self.servers(running, options)
            if options.pin:
                bench = ["taskset", "--cpu-list", str(CORES[-1]), *bench]
            done = subprocess.run(bench, env=environment(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            # Exit code 1 means lost or misordered messages. The report counts them.
            if done.returncode > 1:
                sys.exit(f"{self.name}: {done.stdout}")
            return json.load(report)["rows"][0]

    def servers(self, running, options):
        if self.is_started_by_bench():
            return ["--start", str(self.nodes), "--flotilla", self.binary or options.flotilla, *self.namespace]
        env, pids, urls = environment(), [], []
        if self.name.endswith("Redis"):
            port = free_port()
            redis = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", "--appendonly", "no"]
            pids.append(running.enter_context(started(redis, port, env)))
            env["REDIS_URL"] = f"redis://127.0.0.1:{port}"
        for _ in range(self.nodes):
            port = free_port()
            pids.append(running.enter_context(started([*self.command(options), str(port)], port, env)))
            urls.append(f"http://127.0.0.1:{port}")
        # Neither server promises that all clients receive messages in the same order.
        return ["--urls", ",".join(urls), "--pids", ",".join(map(str, pids)), "--direct"]


class Gateway(Contestant):
    """Nodes that each have the official server's application as their worker. The CPU time of both counts."""

    def is_started_by_bench(self) -> bool:
        return False

    def servers(self, running, options):
        key = secrets.token_hex(16)
        ports = [{part: free_port() for part in ("listen", "admin", "cluster", "gateway")} for _ in range(self.nodes)]
        seeds = ",".join(f"127.0.0.1:{own['cluster']}" for own in ports)
        env, pids = environment() | {"FLOTILLA_GATEWAY__KEYS": json.dumps([key]), "FLOTILLA_KEY": key}, []
        for number, own in enumerate(ports, 1):
            node = [options.flotilla, "--apps", "gateway", "--name", f"n{number}", "--log", "off"]
            node += ["--data-dir", running.enter_context(tempfile.TemporaryDirectory())]
            node += ["--seeds", seeds, "--bootstrap-expect", str(self.nodes), "--set=drain_timeout=1s"]
            node += [f"--set={part}.address=127.0.0.1:{port}" for part, port in own.items()]
            pids.append(running.enter_context(started(node, own["admin"], env)))
        for own in ports:
            wait_for_page(own["admin"], "/readyz", "")
            port, link = free_port(), {"FLOTILLA_URL": f"ws://127.0.0.1:{own['gateway']}"}
            pids.append(running.enter_context(started([*official(options), str(port)], port, env | link)))
            wait_for_page(own["admin"], "/metrics", "\nflotilla_workers 1")
        urls = ",".join(f"http://127.0.0.1:{own['listen']}" for own in ports)
        return ["--urls", urls, "--pids", ",".join(map(str, pids))]


def wait_for_page(port, path, text):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError), opener.open(f"http://127.0.0.1:{port}{path}", timeout=5) as page:
            if text in page.read().decode():
                return
        time.sleep(0.05)
    sys.exit(f"waited a minute for {path} of a node to show {text!r}")


def environment():
    """The settings of `make cluster`: the log is not synced, and a thread that wakes does not preempt another."""
    return {"FLOTILLA_RAFT__DURABILITY": "os", "FLOTILLA_NODE__SCHEDULING": "batch"} | os.environ


def socketioxide(options):
    return [options.socketioxide]


def official(_options):
    return ["node", str(HERE / "relay.mjs")]


CONTESTANTS = [
    Contestant("1 Flotilla, direct", 1, namespace=DIRECT),
    Contestant("1 Flotilla, replicated", 1),
    Contestant("1 socketioxide", 1, socketioxide),
    Contestant("1 Node", 1, official),
    Contestant("1 Node, Redis", 1, official),
    Gateway("1 Flotilla, Node worker", 1),
    Contestant("3 Flotilla, direct", 3, namespace=DIRECT),
    Contestant("3 socketioxide, Redis", 3, socketioxide),
    Contestant("3 Flotilla, replicated", 3),
    Contestant("3 Node, Redis", 3, official),
    Gateway("3 Flotilla, Node workers", 3),
]


def with_baseline(contestants: list[Contestant], binary: str) -> list[Contestant]:
    """Adds a column for another build of the node after each column of Flotilla without workers."""
    columns = []
    for own in contestants:
        columns.append(own)
        if own.is_started_by_bench():
            columns.append(Contestant(f"{own.name} (baseline)", own.nodes, namespace=own.namespace, binary=binary))
    return columns


def figure(scenario, row):
    if scenario == "lone":
        return row["latency_micros"]["p50"]
    return row.get("server_cpu_micros_each") or row.get("server_kib_each") or 0


def cell(scenario, rows):
    each = [figure(scenario, row) for row in rows]
    median = statistics.median(each)
    text = f"{median:.3g}" if median < 100 else f"{median:.0f}"
    faults = {fault: sum(row.get(fault) or 0 for row in rows) for fault in FAULTS}
    return text + "".join(f" ({count} {fault})" for fault, count in faults.items() if count)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bench", default="target/release/bench")
    parser.add_argument("--flotilla", default="target/release/flotilla")
    parser.add_argument("--baseline", help="another build of the node, measured beside --flotilla")
    parser.add_argument("--json", type=Path, help="a file for the reports of all rounds")
    parser.add_argument("--socketioxide", default="target/compare/release/compare")
    parser.add_argument("--scenario", default=SCENARIOS, help="names, with commas between them")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--only", default="", help="a regular expression for the names of the columns")
    parser.add_argument("--pin", action="store_true", help="servers on one core, the load generator on another")
    options = parser.parse_args()
    contestants = [c for c in CONTESTANTS if re.search(options.only, c.name)]
    if options.baseline:
        contestants = with_baseline(contestants, options.baseline)
    if options.pin:
        if any(c.is_started_by_bench() for c in contestants):
            parser.error("--pin needs --only Node: the load generator starts the other nodes on its own core")
        os.sched_setaffinity(0, CORES[:1])
    print("| µs of server CPU each (idle: KiB, lone: µs until the ack) |", " | ".join(c.name for c in contestants), "|")
    print("| --- |", " --- |" * len(contestants))
    reports = {}
    for scenario in options.scenario.split(","):
        rows = {contestant: [] for contestant in contestants}
        for turn in range(options.rounds):
            for contestant in contestants if turn % 2 == 0 else contestants[::-1]:
                rows[contestant].append(contestant.measure(scenario, options))
        print(f"| `{scenario}` |", " | ".join(cell(scenario, rows[c]) for c in contestants), "|", flush=True)
        reports[scenario] = {c.name: rows[c] for c in contestants}
        if options.json:
            options.json.write_text(json.dumps(reports))


if __name__ == "__main__":
    main()
