"""Counts the instructions and system calls of single operations, with and without workers, for several builds.

CPU times differ by a fifth between runs, which hides small changes. Here, each build does exactly the same work:
clients act in waves, and a wave begins when the last one is complete. Callgrind counts the instructions of the nodes,
without those of the kernel. In a second run, strace counts their system calls.
"""

import argparse
import contextlib
import json
import re
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from nodes import Node, start_nodes
from raw_worker import RawWorker

CLIENTS = 30
WARM_UP_WAVES = 3
# Under callgrind, a node is up to fifty times slower.
SETTINGS = ["node.threads=1", "cluster.lease=20s", "raft.propose_timeout=20s"]
SETTINGS += ["raft.heartbeat_interval=1s", "raft.election_timeout_min=3s", "raft.election_timeout_max=4s"]
GATEWAY = ["apps=gateway", "gateway.address=127.0.0.1:0", "gateway.worker_timeout=5m"]
TEXT, CLOSE = 0x81, 0x88
HANDSHAKE = (
    b"GET /socket.io/?EIO=4&transport=websocket HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\n"
    b"Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


class Client:
    """A WebSocket for frames of up to 125 bytes."""

    def __init__(self, node: Node) -> None:
        host, port = node.addresses["listen"].split(":")
        self.stream = socket.create_connection((host, int(port)), timeout=120)
        self.reader = self.stream.makefile("rb")
        self.stream.sendall(HANDSHAKE)
        self.id = ""

    def send(self, text: str, kind: int = TEXT) -> None:
        self.stream.sendall(bytes([kind, 0x80 | len(text), 0, 0, 0, 0]) + text.encode())

    def expect(self, start: str) -> str:
        """Returns the rest of the next packet that is not a ping."""
        while (packet := self.reader.read(self.reader.read(2)[1]).decode()) == "2":
            self.send("3")
        if not packet.startswith(start) or "error" in packet:
            sys.exit(f"expected a packet that begins with {start}, and got {packet}")
        return packet.removeprefix(start)


def connect(nodes: list[Node], worker: RawWorker | None = None) -> list[Client]:
    clients = [Client(nodes[number % len(nodes)]) for number in range(CLIENTS)]
    for client in clients:
        while client.reader.readline().strip():
            pass
        client.expect("0")
    for client in clients:
        client.send("40")
    if worker:
        worker.serve("connect", CLIENTS)
        worker.serve("connected", CLIENTS)
    for client in clients:
        client.id = json.loads(client.expect("40"))["sid"]
    return clients


def close(clients: list[Client], worker: RawWorker | None = None) -> None:
    for client in clients:
        client.send("", CLOSE)
    for client in clients:
        with client.stream, client.reader:
            client.reader.read()
    if worker:
        worker.serve("closed", CLIENTS)


def join(clients: list[Client], wave: int) -> None:
    for client in clients:
        client.send("421" + json.dumps(["leave" if wave % 2 else "join", "lobby"]))
    for client in clients:
        client.expect("431")


def emit(clients: list[Client]) -> None:
    for number, client in enumerate(clients):
        client.send("42" + json.dumps(["dm", clients[number - 1].id, "hello"]))
    for client in clients:
        client.expect("42")


def echo(clients: list[Client], worker: RawWorker) -> None:
    for client in clients:
        client.send('421["echo","hello"]')
    worker.serve("event", CLIENTS)
    for client in clients:
        client.expect("431")


# Counts the cost of a wave for each client. The wave gets its number.
Meter = Callable[[Callable[[int], None]], float]


def relay_rows(nodes: list[Node], each: Meter) -> dict[str, float]:
    rows = {"connect": each(lambda _: close(connect(nodes)))}
    clients = connect(nodes)
    return rows | {"join": each(lambda wave: join(clients, wave)), "emit": each(lambda _: emit(clients))}


def worker_rows(nodes: list[Node], each: Meter) -> dict[str, float]:
    def through(kind: str, node: Node) -> dict[str, float]:
        rows = {f"connect, {kind} worker": each(lambda _: close(connect([node], worker), worker))}
        clients = connect([node], worker)
        rows[f"event with an ack, {kind} worker"] = each(lambda _: echo(clients, worker))
        close(clients, worker)
        return rows

    with contextlib.closing(RawWorker(nodes[0])) as worker:
        return through("local", nodes[0]) | (through("remote", nodes[1]) if len(nodes) > 1 else {})


def instructions(nodes: list[Node], work: Callable[[], None], folder: Path) -> int:
    def tell(command: str) -> None:
        for node in nodes:
            subprocess.run(["vgdb", f"--pid={node.pid}", command], check=True, capture_output=True)

    earlier = set(folder.iterdir())
    tell("zero")
    work()
    tell("dump")
    dumps = (file.read_text() for file in set(folder.iterdir()) - earlier)
    return sum(int(re.findall(r"^totals: (\d+)", dump, re.MULTILINE)[0]) for dump in dumps)


def system_calls(nodes: list[Node], work: Callable[[], None], _folder: Path) -> int:
    command = ["strace", "--follow-forks", "--summary-only", "--summary-columns=calls,name"]
    command += [f"--attach={node.pid}" for node in nodes]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as strace:
        assert strace.stderr
        try:
            for _ in nodes:
                if "attached" not in (line := strace.stderr.readline()):
                    sys.exit(f"{line}strace needs root, or kernel.yama.ptrace_scope=0")
            work()
        finally:
            strace.send_signal(signal.SIGINT)
        return int(re.findall(r"(\d+) total", strace.stderr.read())[0])


Counter = Callable[[list[Node], Callable[[], None], Path], int]


def measure(binary: str, count: Counter, has_worker: bool, options: argparse.Namespace) -> dict[str, float]:
    with contextlib.ExitStack() as running:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory()))
        if options.profiles:
            folder = options.profiles
            folder.mkdir(parents=True, exist_ok=True)
        callgrind = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={folder}/callgrind.%p"]
        settings = SETTINGS + (GATEWAY if has_worker else ["apps=relay"])
        nodes = start_nodes(running, binary, options.nodes, settings, callgrind if count is instructions else [])
        # A connect costs less at the leader, so each build has its worker there.
        nodes.sort(key=lambda node: -node.metric("flotilla_raft_is_leader"))

        def each(act: Callable[[int], None]) -> float:
            def play(waves: int) -> None:
                for wave in range(waves):
                    act(wave)

            play(WARM_UP_WAVES)
            return count(nodes, lambda: play(options.waves), folder) / int(options.waves * CLIENTS)

        return (worker_rows if has_worker else relay_rows)(nodes, each)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="+", help="optimised builds; the ratios refer to the first one")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--waves", type=int, default=50)
    parser.add_argument("--profiles", type=Path, help="a folder that keeps the files for callgrind_annotate")
    options = parser.parse_args()
    versions = [subprocess.check_output([binary, "--version"], text=True).split()[1] for binary in options.binaries]
    for title, count in ("Instructions", instructions), ("System calls", system_calls):
        print(f"\n| {title} | {' | '.join(versions)} |\n|" + " --- |" * (len(versions) + 1))
        for has_worker in False, True:
            builds = [measure(binary, count, has_worker, options) for binary in options.binaries]
            for row, base in builds[0].items():
                cells = (f"{own[row]:,.{int(own[row] < 100)}f} ({own[row] / base:.2f})" for own in builds)
                print(f"| {row} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
