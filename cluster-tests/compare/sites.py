"""Starts the clusters whose steady rates are compared. A machine is a server with its worker, or one Redis."""

import contextlib
import json
import secrets
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from nodes import PATIENT, environment, flatten, free_port, init_settings, start_nodes, wait_for_page
from processes import HERE, OFFICIAL, start_plain_redis, start_synced_redis, started

STREAMS = "Node.js with Redis Streams"
# The warm-up fills a window of this size.
WINDOW = "recovery.max_bytes=8 MiB"
# As many as `flotilla init` chooses for five or more machines.
MAX_VOTERS = 5


@dataclass
class Site:
    urls: list[str]
    # The pids of each machine.
    machines: list[list[int]]


@dataclass(frozen=True)
class Nodes:
    """How the nodes of a site run."""

    binary: str
    has_workers: bool
    has_recovery: bool
    # The folder with the worker packages.
    workers: Path

    def settings(self, key: str) -> list[str]:
        written = flatten(init_settings(self.binary, ["--recovery" if self.has_recovery else "--no-recovery"]))
        gateway = ["apps=gateway", "gateway.address=127.0.0.1:0", f"gateway.keys={json.dumps([key])}"]
        return [
            *("raft.durability=fsync", "node.scheduling=inherit", *PATIENT, *written, "engine.ping_interval=25s"),
            *([WINDOW] if self.has_recovery else []),
            *(gateway if self.has_workers else ["apps=relay"]),
        ]


def has_peer() -> bool:
    return bool(shutil.which("node") and shutil.which("redis-server")) and (HERE / "node_modules").exists()


def start_flotilla(running: contextlib.ExitStack, kind: Nodes, count: int, variables: Mapping[str, str]) -> Site:
    key = secrets.token_hex(16)
    wrapper: Sequence[str] = ["env", *(f"{name}={value}" for name, value in variables.items())]
    voters = MAX_VOTERS if count >= MAX_VOTERS else 3
    nodes = start_nodes(running, kind.binary, count, kind.settings(key), wrapper, voters)
    site = Site([node.url for node in nodes], [[node.pid] for node in nodes])
    for node, machine in zip(nodes, site.machines, strict=True) if kind.has_workers else []:
        link = {"FLOTILLA_URL": f"ws://{node.addresses['gateway']}", "FLOTILLA_KEY": key}
        link["WORKERS"] = str(kind.workers.absolute())
        machine.append(start_official(running, {**variables, **link, "FLOTILLA_HANDOVER": "seamless"})[1])
        wait_for_page(node, "/metrics", "\nflotilla_workers 1")
    return site


def start_official(running: contextlib.ExitStack, variables: dict[str, str]) -> tuple[str, int]:
    """Returns the URL and the pid."""
    port = free_port()
    pid = running.enter_context(started([*OFFICIAL, str(port)], port, environment() | variables))
    return f"http://127.0.0.1:{port}", pid


def start_redis_site(running: contextlib.ExitStack, system: str, count: int, variables: Mapping[str, str]) -> Site:
    pids, redis = start_synced_redis(running) if system == STREAMS else start_plain_redis(running)
    servers = [start_official(running, {**variables, **redis}) for _ in range(count)]
    return Site([url for url, _ in servers], [[pid] for pid in pids] + [[pid] for _, pid in servers])
