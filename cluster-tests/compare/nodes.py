"""Starts clusters of Flotilla on free ports, for the measurements."""

import collections
import contextlib
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
import tomllib
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

MAX_VOTERS = 3
# Long times, so that a busy machine causes no election, and heartbeats disturb the figures less.
PATIENT = [
    "cluster.lease=20s",
    "engine.ping_interval=1h",
    "raft.propose_timeout=20s",
    "raft.heartbeat_interval=500ms",
    "raft.election_timeout_min=3s",
    "raft.election_timeout_max=4s",
]
RESERVED_PORTS: collections.deque[socket.socket] = collections.deque(maxlen=64)
WITHOUT_PROXY = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def free_port() -> int:
    """The port stays bound without a listener, so that Linux gives it only to a server that names it."""
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    RESERVED_PORTS.append(holder)
    return int(holder.getsockname()[1])


def environment() -> dict[str, str]:
    """The settings of `make cluster`: the log is not synced, and a thread that wakes does not preempt another."""
    local = {"FLOTILLA_RAFT__DURABILITY": "os", "FLOTILLA_NODE__SCHEDULING": "batch"}
    return local | dict(os.environ)


def init_settings(binary: str, flags: Sequence[str]) -> dict[str, Any]:
    """Runs `flotilla init`, and returns the settings that it writes."""
    with tempfile.TemporaryDirectory(prefix="flotilla-") as folder:
        done = subprocess.run([binary, "init", "--dir", folder, *flags], capture_output=True, text=True)
        if done.returncode:
            sys.exit(f"{binary} init has failed:\n{done.stderr}")
        return tomllib.loads(Path(folder, "settings.toml").read_text())


def flatten(table: dict[str, Any], prefix: str = "") -> Iterator[str]:
    """Turns a table of settings into values for `--set`."""
    for key, value in table.items():
        if isinstance(value, dict):
            yield from flatten(value, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}={value if isinstance(value, str) else json.dumps(value)}"


class Node:
    """A process that ends with `running`."""

    def __init__(
        self, running: contextlib.ExitStack, binary: str, settings: list[str], wrapper: Sequence[str] = ()
    ) -> None:
        self.directory = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="flotilla-")))
        own = [f"data_dir={self.directory / 'data'}", "listen.address=127.0.0.1:0", "admin.address=127.0.0.1:0"]
        command = [*wrapper, binary, *(f"--set={setting}" for setting in own + settings)]
        with (self.directory / "log").open("w") as log:
            try:
                self.process = subprocess.Popen(command, env=environment(), stdout=log, stderr=log)
            except OSError as error:
                sys.exit(f"cannot start {command[0]}: {error.strerror}")
        running.callback(self.process.wait)
        # An instrumented build writes its profile only at a normal exit.
        running.callback(self.process.terminate if "LLVM_PROFILE_FILE" in os.environ else self.process.kill)
        self.pid = self.process.pid
        addresses = self.directory / "data/addresses.json"
        self.wait_until("its addresses", addresses.exists)
        self.addresses: dict[str, str] = json.loads(addresses.read_text())
        self.url = f"http://{self.addresses['listen']}"

    def page(self, path: str) -> str:
        with WITHOUT_PROXY.open(f"http://{self.addresses['admin']}{path}", timeout=10) as page:
            return bytes(page.read()).decode()

    def metric(self, series: str) -> float:
        """0 if this build does not have it."""
        lines = (line for line in self.page("/metrics").splitlines() if line.startswith(f"{series} "))
        return sum(float(line.rpartition(" ")[2]) for line in lines)

    def wait_until(self, what: str, is_there: Callable[[], bool]) -> None:
        """Exits with the node's log if the node ends, or after a minute."""
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline and self.process.poll() is None:
            with contextlib.suppress(OSError):
                if is_there():
                    return
            time.sleep(0.02)
        sys.exit(f"waited in vain for a node to show {what}. Its log:\n{(self.directory / 'log').read_text()}")


def wait_for_page(node: Node, path: str, text: str) -> None:
    node.wait_until(f"{text!r} in {path}", lambda: text in node.page(path))


def start_nodes(
    running: contextlib.ExitStack,
    binary: str,
    count: int,
    settings: list[str],
    wrapper: Sequence[str] = (),
    max_voters: int = MAX_VOTERS,
) -> list[Node]:
    """Returns when all nodes are ready. The first ones vote."""
    seeds = [f"127.0.0.1:{free_port()}" for _ in range(min(count, max_voters))]
    common = [f"cluster.seeds={','.join(seeds)}", f"cluster.bootstrap_expect={len(seeds)}", *settings]
    nodes: list[Node] = []
    for addresses in seeds, ["127.0.0.1:0"] * (count - len(seeds)):
        for address in addresses:
            own = [f"node.name=n{len(nodes) + 1}", f"cluster.address={address}"]
            nodes.append(Node(running, binary, own + common, wrapper))
        for node in nodes:
            wait_for_page(node, "/readyz", "")
    return nodes
