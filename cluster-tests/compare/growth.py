"""Measures what one message to a client on another node costs each kind of node, as the cluster grows.

Three nodes vote. One follower and one learner have clients (of three nodes, both followers), which send bursts.
The figures are for each emit, less the cost of the idle cluster. They are medians of rounds, in which two clusters
alternate: one with parcels, and one without them or with another build.
Then closed_loop.py compares the steady rates of the sizes. With --urls, capacity.py loads a running cluster instead.
"""

import argparse
import asyncio
import contextlib
import json
import re
import statistics
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import capacity
import closed_loop
from crowd import UPGRADE, frame
from nodes import PATIENT, Node, start_nodes
from processes import WORKERS, cpu_micros

SETTINGS = ["apps=relay", *PATIENT]
LOAD_NAMES = ("mix", "busy", *capacity.LOAD_NAMES)
CLIENTS = 20
MAX_BURST, MAX_BURST_BYTES = 100, 80_000
WARM_UP_SECONDS, IDLE_SECONDS, PATIENCE_SECONDS = 0.3, 1.5, 30
APPLIED = "flotilla_raft_applied_index"
IN_PARCELS = 'flotilla_parcel_packets_total{event="sent"}'
COLUMNS = {
    "leader_cpu_micros": "Leader, µs",
    "leader_sent_bytes": "Leader sends, B",
    "bystander_cpu_micros": "No recipients, µs",
    "bystander_received_bytes": "No recipients, gets B",
    "host_cpu_micros": "With clients, µs",
    "host_sent_bytes": "With clients, sends B",
    "all_cpu_micros": "All nodes, µs",
    "percent_in_parcels": "In parcels, %",
}

Figures = dict[str, float]


def usage(nodes: list[Node]) -> list[Figures]:
    """The CPU time of each node so far, and the bytes on its links to the other nodes."""
    ports = [node.addresses["cluster"].rpartition(":")[2] for node in nodes]
    links = " or ".join(f"{end} = :{port}" for port in ports for end in ("sport", "dport"))
    lines = subprocess.check_output(["ss", "-tinpHO", "state", "established", f"( {links} )"], text=True).splitlines()

    def of(node: Node) -> Figures:
        own = "\n".join(line for line in lines if f"pid={node.pid}," in line)
        return {
            "cpu_micros": cpu_micros(node.pid),
            "sent_bytes": sum(map(int, re.findall(r"bytes_acked:(\d+)", own))),
            "received_bytes": sum(map(int, re.findall(r"bytes_received:(\d+)", own))),
        }

    return [of(node) for node in nodes]


def growth_of(before: list[Figures], after: list[Figures]) -> list[Figures]:
    return [{key: end[key] - start[key] for key in start} for start, end in zip(before, after, strict=True)]


@dataclass
class Client:
    """It searches the stream for texts instead of reading frames, to leave the cores to the nodes."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    id: str

    @staticmethod
    async def connect(node: Node) -> "Client":
        host, _, port = node.addresses["listen"].rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port), limit=4 * MAX_BURST_BYTES)
        writer.write(UPGRADE)
        await reader.readuntil(b'"pingInterval"')
        writer.write(frame("40"))
        await reader.readuntil(b'40{"sid":"')
        return Client(reader, writer, (await reader.readuntil(b'"'))[:-1].decode())

    async def send_bursts(self, receiver: "Client", size: int, seconds: float) -> int:
        """Sends the next burst when the receiver has the previous one. Returns the number of emits."""
        count = min(MAX_BURST, MAX_BURST_BYTES // size)
        texts = ["x" * size] * (count - 1) + ["!".rjust(size, "x")]
        burst = b"".join(frame(f'42["dm","{receiver.id}","{text}"]') for text in texts)
        emits, end = 0, time.monotonic() + seconds
        while time.monotonic() < end:
            self.writer.write(burst)
            received = (await receiver.reader.readuntil(b'!"]')).count(b'42["msg"')
            if received != count:
                raise RuntimeError(f"a client has received {received} of {count} messages")
            emits += count
        return emits


class Cluster:
    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        leaders, followers, learners = (
            [node for node in nodes if node.metric(f'flotilla_raft_role{{role="{role}"}}')]
            for role in ("leader", "follower", "learner")
        )
        self.leader = leaders[0]
        self.hosts = [followers[0], (learners or followers[1:])[0]]
        self.kinds = {"leader": leaders, "bystander": learners[1:], "host": self.hosts}
        # The start of the nodes is not idle time.
        time.sleep(IDLE_SECONDS)
        before, start = usage(nodes), time.monotonic()
        time.sleep(IDLE_SECONDS)
        self.idle, self.idle_seconds = growth_of(before, usage(nodes)), time.monotonic() - start

    def catch_up(self) -> None:
        """A node without recipients may lag behind. Its work counts too."""
        last = max(node.metric(APPLIED) for node in self.hosts)
        for node in self.nodes:
            self.wait_for_entry(node, last)

    @staticmethod
    def wait_for_entry(node: Node, index: float) -> None:
        node.wait_until("the last entry", lambda: node.metric(APPLIED) >= index)

    async def measure(self, size: int, seconds: float) -> Figures:
        clients = await asyncio.gather(*(Client.connect(self.hosts[number % 2]) for number in range(CLIENTS)))

        async def load(seconds: float) -> int:
            bursts = (client.send_bursts(clients[number - 1], size, seconds) for number, client in enumerate(clients))
            emits = sum(await asyncio.gather(*bursts))
            self.catch_up()
            return emits

        await load(WARM_UP_SECONDS)
        in_parcels = sum(node.metric(IN_PARCELS) for node in self.hosts)
        before, start = usage(self.nodes), time.monotonic()
        emits = await load(seconds)
        spent, idle_share = growth_of(before, usage(self.nodes)), (time.monotonic() - start) / self.idle_seconds
        in_parcels = sum(node.metric(IN_PARCELS) for node in self.hosts) - in_parcels
        for client in clients:
            client.writer.close()
        if not self.leader.metric("flotilla_raft_is_leader"):
            raise RuntimeError("the leader has changed; measure on a calmer machine")
        each = {
            node: {key: (busy[key] - idle[key] * idle_share) / emits for key in busy}
            for node, busy, idle in zip(self.nodes, spent, self.idle, strict=True)
        }
        return {
            f"{kind}_{key}": statistics.mean(each[node][key] for node in nodes)
            for kind, nodes in self.kinds.items()
            if nodes
            for key in each[self.leader]
        } | {
            "all_cpu_micros": sum(cost["cpu_micros"] for cost in each.values()),
            "percent_in_parcels": 100 * in_parcels / emits,
        }


def medians(clusters: dict[str, Cluster], size: int, rounds: int, seconds: float) -> dict[str, Figures]:
    results: dict[str, list[Figures]] = {name: [] for name in clusters}
    for turn in range(rounds):
        for name in list(clusters)[:: -1 if turn % 2 else 1]:
            measuring = asyncio.wait_for(clusters[name].measure(size, seconds), seconds + PATIENCE_SECONDS)
            try:
                results[name].append(asyncio.run(measuring))
            except TimeoutError:
                sys.exit(f"{name}: messages have not arrived within {PATIENCE_SECONDS} s")
            except (RuntimeError, OSError, EOFError) as error:
                sys.exit(f"{name}: {error}")
    return {
        name: {key: statistics.median(figures[key] for figures in rows) for key in rows[0]}
        for name, rows in results.items()
    }


def cell(figure: float | None) -> str:
    return "" if figure is None else f"{figure:.1f}" if figure < 99.95 else f"{figure:,.0f}"


def numbers(text: str) -> list[int]:
    return [int(number) for number in text.split(",")]


def names(text: str) -> list[str]:
    return text.split(",")


def compare_parcels(options: argparse.Namespace) -> None:
    variants = {"with parcels": (options.flotilla, SETTINGS)}
    if options.baseline:
        variants["baseline"] = (options.baseline, SETTINGS)
    else:
        variants["without parcels"] = (options.flotilla, [*SETTINGS, "raft.parcel_bytes=0"])
    print("| Nodes | Message, B | For each emit |", " | ".join(COLUMNS.values()), "|")
    print("|" + " --- |" * (3 + len(COLUMNS)))
    table = []
    for count in options.nodes or [3, 5, 9, 15]:
        with contextlib.ExitStack() as running:
            clusters = {
                name: Cluster(start_nodes(running, binary, count, settings))
                for name, (binary, settings) in variants.items()
            }
            for size in options.bytes:
                for name, figures in medians(clusters, size, options.rounds, options.seconds).items():
                    cells = " | ".join(cell(figures.get(key)) for key in COLUMNS)
                    print(f"| {count} | {size} | {name} | {cells} |", flush=True)
                    table.append({"nodes": count, "bytes": size, "variant": name, **figures})
        if options.json:
            options.json.write_text(json.dumps(table, indent=1))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--flotilla", default="target/release/flotilla")
    parser.add_argument("--baseline", help="another build of the node, measured instead of raft.parcel_bytes = 0")
    parser.add_argument("--json", type=Path, help="a file for the table")
    parser.add_argument("--nodes", type=numbers, help="sizes of clusters, with commas between them")
    parser.add_argument("--bytes", type=numbers, default="200,2000", help="sizes of messages, likewise")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1)
    parser.add_argument("--only", choices=("parcels", "steady"), help="measures only this table")
    parser.add_argument("--loads", type=names, default=",".join(LOAD_NAMES), help="default: %(default)s")
    group = parser.add_argument_group("a running cluster")
    group.add_argument("--urls", type=names, help="loads this running cluster instead: http://host:port,…")
    group.add_argument("--clients", type=int, default=1800, help="in the whole cluster")
    group = parser.add_argument_group("steady rates", "They need --cgroup and a C compiler.")
    group.add_argument("--cgroup", type=Path, help="caps each server, in a new group below this one")
    group.add_argument("--cap", type=float, default=0.05, help="the cores of each server. Default: %(default)s")
    group.add_argument("--baseline-workers", type=Path, default=WORKERS, help="the folder workers/ for --baseline")
    group.add_argument("--systems", type=names, default=",".join(closed_loop.SYSTEMS), help="default: %(default)s")
    group.add_argument("--starts", type=int, default=1, help="starts each system this often, and prints ranges")
    group.add_argument("--clients-per-node", type=int, default=600)
    group.add_argument("--steady-json", type=Path, help="a file for the table")
    options = parser.parse_args()
    if options.clients_per_node < 10:
        parser.error("--clients-per-node must be at least 10")
    if not set(options.systems) <= set(closed_loop.SYSTEMS):
        parser.error(f"--systems: choose from {', '.join(closed_loop.SYSTEMS)}")
    if options.urls and (options.only or options.nodes or options.cgroup):
        parser.error("--urls loads a running cluster; leave out --only, --nodes and --cgroup")
    if options.only == "steady" and not options.cgroup:
        parser.error("--only steady needs --cgroup, such as /sys/fs/cgroup/cpu")
    if not set(options.loads) <= set(LOAD_NAMES):
        parser.error(f"--loads: choose from {', '.join(LOAD_NAMES)}")
    if options.clients % 10 or options.clients < max(10, len(options.urls or [])):
        parser.error("--clients: expected a multiple of 10, with a client for each node")
    if not all(re.fullmatch(r"http://([\w.-]+|\[[\w:]+])(:\d{1,5})?/?", url) for url in options.urls or []):
        parser.error("--urls: expected http://host:port for each node, without TLS")
    if options.cap < 0.05:
        parser.error("--cap: a server needs at least 0.05 cores")
    if options.nodes and min(options.nodes) < 3:
        parser.error("--nodes: a cluster needs at least 3 nodes")
    if not all(1 <= size <= 60_000 for size in options.bytes):
        parser.error("--bytes: a message has 1 to 60000 bytes")
    if min(options.rounds, options.starts) < 1 or options.seconds <= 0:
        parser.error("--rounds, --starts and --seconds must be more than 0")
    if options.urls:
        capacity.run(options)
        return
    if options.only in (None, "parcels"):
        compare_parcels(options)
    if options.only in (None, "steady"):
        closed_loop.run(options)


if __name__ == "__main__":
    main()
