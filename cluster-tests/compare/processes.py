"""Starts the processes of the other servers, and reads or limits the CPU time of any process."""

import contextlib
import resource
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from nodes import environment, free_port

HERE = Path(__file__).absolute().parent
WORKERS = HERE.parent.parent / "workers"
# A server has no clients while the others are measured. V8 would then collect the hidden classes of its sockets, and
# drop the compiled code that depends on them.
STAY_WARM = ("--no-memory-reducer", "--no-flush-bytecode", "--retain-maps-for-n-gc=1000000")
OFFICIAL = ("node", *STAY_WARM, str(HERE / "relay.mjs"))
CAP_PERIOD_MICROS = 20_000
# Redis would rewrite its log in a child process, whose CPU time `bench` does not see.
SYNCED_REDIS = ("--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0")
REDIS_REPLICAS = 2


def wait_for(port: int, process: subprocess.Popen[bytes]) -> None:
    """Waits until the server listens. Exits if the server ends first."""
    while process.poll() is None:
        with contextlib.suppress(OSError):
            return socket.create_connection(("127.0.0.1", port), 0.2).close()
        time.sleep(0.05)
    sys.exit(f"{process.args!r} has ended with {process.returncode}")


@contextlib.contextmanager
def started(command: list[str], port: int, env: dict[str, str]) -> Iterator[int]:
    process = subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL)
    try:
        wait_for(port, process)
        yield process.pid
    finally:
        process.terminate()
        process.wait()


def start_redis(running: contextlib.ExitStack, port: int, *settings: str) -> int:
    """Returns the pid. The files are on the same disk as those of the nodes."""
    folder = running.enter_context(tempfile.TemporaryDirectory(prefix="flotilla-redis-"))
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", folder, "--save", "", *settings]
    return running.enter_context(started(command, port, environment()))


def start_plain_redis(running: contextlib.ExitStack) -> tuple[list[int], dict[str, str]]:
    """A Redis that never closes a slow subscriber. Returns its pid, and the variable that names it in relay.mjs."""
    port = free_port()
    pid = start_redis(running, port, "--client-output-buffer-limit", "pubsub 0 0 0")
    return [pid], {"REDIS_URL": f"redis://127.0.0.1:{port}"}


def wait_for_replica(port: int) -> None:
    """Waits until the replica follows its primary and writes its own log."""
    wanted = {"master_link_status:up", "aof_enabled:1", "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"}
    deadline = time.monotonic() + 60
    while not wanted <= set(subprocess.check_output(["redis-cli", "-p", str(port), "info"], text=True).split()):
        if time.monotonic() > deadline:
            sys.exit(f"the Redis replica on port {port} is not ready after a minute")
        time.sleep(0.1)


def start_synced_redis(running: contextlib.ExitStack) -> tuple[list[int], dict[str, str]]:
    """A primary with replicas. Returns the pids, and the variable that selects Redis Streams in relay.mjs."""
    primary = free_port()
    pids = [start_redis(running, primary, *SYNCED_REDIS, "--repl-diskless-sync-delay", "0")]
    for _ in range(REDIS_REPLICAS):
        port = free_port()
        pids.append(start_redis(running, port, *SYNCED_REDIS, "--replicaof", "127.0.0.1", str(primary)))
        wait_for_replica(port)
    return pids, {"REDIS_STREAMS_URL": f"redis://127.0.0.1:{primary}"}


def raise_open_files() -> int:
    """Returns the new limit of this process."""
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    return files


def resident_mib(pid: int) -> float:
    """Leaves out the files of the program, which the processes of one machine share."""
    return int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0]) / 1024


def cpu_micros(pid: int) -> float:
    # The clock of a whole process, as clock_getcpuclockid(3) names it. /proc counts only hundredths of a second.
    return time.clock_gettime_ns((~pid << 3) | 2) / 1000


def cap(groups: contextlib.ExitStack, parent: Path, pids: list[int], cores: float) -> None:
    """Limits processes to one share of a core, with cgroup v1 or v2. They must end before `groups` closes."""
    group = parent / f"flotilla-{pids[0]}"
    quota = round(cores * CAP_PERIOD_MICROS)
    try:
        group.mkdir()
        groups.callback(group.rmdir)
        if (group / "cpu.max").exists():
            (group / "cpu.max").write_text(f"{quota} {CAP_PERIOD_MICROS}")
        elif (group / "cpu.cfs_quota_us").exists():
            (group / "cpu.cfs_period_us").write_text(str(CAP_PERIOD_MICROS))
            (group / "cpu.cfs_quota_us").write_text(str(quota))
        else:
            sys.exit(f"--cgroup: {parent} has no CPU controller")
        for pid in pids:
            (group / "cgroup.procs").write_text(str(pid))
    except OSError as error:
        sys.exit(f"--cgroup: {error}. Run this as root.")
