"""Counts the instructions and system calls of single operations, with and without workers, for several builds.

CPU times differ by a fifth between runs, which hides small changes. Here, each build does exactly the same work:
clients act in waves, and a wave begins when the last one is complete. Callgrind counts the instructions of the nodes,
without those of the kernel. In a second run, strace counts their system calls.

A last table counts what an emit costs a follower that has neither its sender nor a recipient.
"""

import argparse
import contextlib
import json
import math
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from nodes import Node, start_nodes, wait_for_page
from raw_worker import RawWorker

CLIENTS = 30
WARM_UP_WAVES = 3
# Under callgrind, a node is up to fifty times slower.
SETTINGS = ["node.threads=1", "cluster.lease=20s", "raft.propose_timeout=20s"]
SETTINGS += ["raft.heartbeat_interval=1s", "raft.election_timeout_min=3s", "raft.election_timeout_max=4s"]
GATEWAY = ["apps=gateway", "gateway.address=127.0.0.1:0", "gateway.worker_timeout=5m"]
SHARED_WINDOW = ["apps=relay", "recovery.max_bytes=8 MiB", "recovery.max_age=1h", "engine.ping_interval=1h"]
SHARED_WINDOW += ["raft.snapshot_interval=1000000"]
ROOMS, BURST, FILLING_BURSTS, COUNTED_BURSTS = 1800, 1000, 17, 10
# These functions apply and deliver an emit. The count of each includes its callees.
APPLYING = ["StateMachine::apply_entry", "delivery::handle_batch"]
TEXT, CLOSE = 0x81, 0x88
HANDSHAKE = (
    b"GET /socket.io/?EIO=4&transport=websocket HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\n"
    b"Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


def frame(text: str, kind: int = TEXT) -> bytes:
    length = bytes([0x80 | len(text)]) if len(text) < 126 else bytes([0x80 | 126]) + len(text).to_bytes(2)
    return bytes([kind]) + length + bytes(4) + text.encode()


class Client:
    """A WebSocket that reads frames of up to 125 bytes."""

    def __init__(self, node: Node) -> None:
        host, port = node.addresses["listen"].split(":")
        self.stream = socket.create_connection((host, int(port)), timeout=120)
        self.reader = self.stream.makefile("rb")
        self.stream.sendall(HANDSHAKE)
        self.id = ""

    def send(self, text: str, kind: int = TEXT) -> None:
        self.stream.sendall(frame(text, kind))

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


def join(clients: list[Client], wave: int, worker: RawWorker | None = None) -> None:
    for client in clients:
        client.send("421" + json.dumps(["leave" if wave % 2 else "join", "lobby"]))
    if worker:
        worker.serve("event", CLIENTS)
    for client in clients:
        client.expect("431")


def emit(clients: list[Client], worker: RawWorker | None = None) -> None:
    for number, client in enumerate(clients):
        client.send("42" + json.dumps(["dm", clients[number - 1].id, "hello"]))
    if worker:
        worker.serve("event", CLIENTS)
    for client in clients:
        client.expect("42")


def echo(clients: list[Client], worker: RawWorker | None = None) -> None:
    for client in clients:
        client.send('421["echo","hello"]')
    if worker:
        worker.serve("event", CLIENTS)
    for client in clients:
        client.expect("431")


# Counts the cost of a wave for each client. The wave gets its number.
Meter = Callable[[Callable[[int], None]], float]


def relay_rows(nodes: list[Node], each: Meter) -> dict[str, float]:
    rows = {"connect": each(lambda _: close(connect(nodes)))}
    clients = connect(nodes)
    rows |= {"join": each(lambda wave: join(clients, wave)), "emit": each(lambda _: emit(clients))}
    return rows | {"event with an ack, Rust handler": each(lambda _: echo(clients))}


def worker_rows(nodes: list[Node], each: Meter) -> dict[str, float]:
    def through(kind: str, node: Node) -> dict[str, float]:
        rows = {f"connect, {kind} worker": each(lambda _: close(connect([node], worker), worker))}
        clients = connect([node], worker)
        rows[f"join, {kind} worker"] = each(lambda wave: join(clients, wave, worker))
        rows[f"emit, {kind} worker"] = each(lambda _: emit(clients, worker))
        rows[f"event with an ack, {kind} worker"] = each(lambda _: echo(clients, worker))
        close(clients, worker)
        return rows

    with contextlib.closing(RawWorker(nodes[0])) as worker:
        return through("local", nodes[0]) | (through("remote", nodes[1]) if len(nodes) > 1 else {})


def profiles(nodes: list[Node], work: Callable[[], None], folder: Path) -> list[str]:
    def tell(command: str) -> None:
        for node in nodes:
            subprocess.run(["vgdb", f"--pid={node.pid}", command], check=True, capture_output=True)

    earlier = set(folder.iterdir())
    tell("zero")
    work()
    tell("dump")
    return [file.read_text() for file in set(folder.iterdir()) - earlier]


def total(profile: str) -> int:
    return int(re.findall(r"^totals: (\d+)", profile, re.MULTILINE)[0])


def total_of(function: str, profile: str) -> float:
    """The instructions of an async function, in a profile that is not compressed. NaN for a build without symbols."""
    calls = re.findall(rf"^cfn=.*{function}::{{{{closure}}}}\ncalls=.*\n\d+ (\d+)", profile, re.MULTILINE)
    return sum(map(int, calls)) if calls else math.nan


def instructions(nodes: list[Node], work: Callable[[], None], folder: Path) -> int:
    return sum(map(total, profiles(nodes, work, folder)))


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


def under_callgrind(running: contextlib.ExitStack, options: argparse.Namespace) -> tuple[list[str], Path]:
    """The command before that of a node, and the folder for its profiles."""
    folder = options.profiles or Path(running.enter_context(tempfile.TemporaryDirectory()))
    folder.mkdir(parents=True, exist_ok=True)
    return ["valgrind", "--tool=callgrind", f"--callgrind-out-file={folder}/callgrind.%p"], folder


def measure(binary: str, count: Counter, has_worker: bool, options: argparse.Namespace) -> dict[str, float]:
    with contextlib.ExitStack() as running:
        callgrind, folder = under_callgrind(running, options)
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


def measure_bystander(binary: str, options: argparse.Namespace) -> dict[str, float]:
    """Packets of 200 bytes go to rooms with one member each, and the shared recovery window is full."""
    with contextlib.ExitStack() as running:
        callgrind, folder = under_callgrind(running, options)
        callgrind += ["--compress-strings=no", "--compress-pos=no"]
        settings = SETTINGS + SHARED_WINDOW
        nodes = start_nodes(running, binary, 2, settings)
        edge, leader = sorted(nodes, key=lambda node: node.metric("flotilla_raft_is_leader"))
        own = ["node.name=bystander", "cluster.address=127.0.0.1:0", f"cluster.seeds={leader.addresses['cluster']}"]
        bystander = Node(running, binary, own + settings, callgrind)
        wait_for_page(bystander, "/readyz", "")
        sender, *members = connect([edge])
        listener, *_idle = connect([bystander])
        draws = random.Random(1)
        rooms = [f"user:{draws.getrandbits(32):08x}" for _ in range(ROOMS)]
        for number, room in enumerate(rooms):
            members[number % len(members)].send("421" + json.dumps(["join", room]))
        for number in range(ROOMS):
            members[number % len(members)].expect("431")

        def send(bursts: int) -> None:
            for _ in range(bursts):
                starts = ["42"] * (BURST - 1) + ["421"]
                events = (start + json.dumps(["room", draws.choice(rooms), "x" * 200]) for start in starts)
                sender.stream.sendall(b"".join(map(frame, events)))
                sender.expect("431")
            # This shows that the follower has applied all entries. To ask for its metrics would add to the count.
            sender.send("42" + json.dumps(["dm", listener.id, "end"]))
            listener.expect("42")

        send(FILLING_BURSTS)
        before = leader.metric("flotilla_raft_applied_index")
        [profile] = profiles([bystander], lambda: send(COUNTED_BURSTS), folder)
        emits = COUNTED_BURSTS * BURST
        return {
            "instructions to apply and deliver an emit": sum(total_of(name, profile) for name in APPLYING) / emits,
            "all its instructions for an emit": total(profile) / emits,
            "emits in an entry": emits / (leader.metric("flotilla_raft_applied_index") - before),
        }


def print_rows(builds: list[dict[str, float]]) -> None:
    for row, base in builds[0].items():
        cells = (f"{own[row]:,.{int(own[row] < 100)}f} ({own[row] / base:.2f})" for own in builds)
        print(f"| {row} | {' | '.join(cells)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="+", help="optimised builds; the ratios refer to the first one")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--waves", type=int, default=50)
    parser.add_argument("--profiles", type=Path, help="a folder that keeps the files for callgrind_annotate")
    parser.add_argument("--only-bystander", action="store_true", help="only the follower without recipients")
    parser.add_argument("--only-instructions", action="store_true", help="only the first table")
    options = parser.parse_args()
    versions = [subprocess.check_output([binary, "--version"], text=True).split()[1] for binary in options.binaries]

    def print_head(title: str) -> None:
        print(f"\n| {title} | {' | '.join(versions)} |\n|" + " --- |" * (len(versions) + 1))

    for title, count in (
        [] if options.only_bystander else [("Instructions", instructions), ("System calls", system_calls)]
    ):
        print_head(title)
        for has_worker in False, True:
            print_rows([measure(binary, count, has_worker, options) for binary in options.binaries])
        if options.only_instructions:
            return
    print_head("A follower without recipients")
    print_rows([measure_bystander(binary, options) for binary in options.binaries])


if __name__ == "__main__":
    main()
