#!/usr/bin/env python3
"""Runs the two commands of README.md as printed, and reports their time and the disk space of the project."""

import os
import re
import signal
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

PAGE = re.compile(r"^ +Open +(http\S+)")


def serves_its_page(command: str) -> bool:
    """Starts the cluster, loads the page that it names with its embedded client, and stops it like Ctrl-C."""
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    shell = ["sh", "-c", f"exec {command}"]
    with subprocess.Popen(shell, stdout=subprocess.PIPE, text=True, process_group=0) as cluster:
        try:
            for line in cluster.stdout or []:
                print(line, end="", flush=True)
                if page := PAGE.match(line):
                    return all(without_proxy.open(page[1] + path).read() for path in ("", "socket.io/socket.io.js"))
        finally:
            os.killpg(cluster.pid, signal.SIGINT)
            print(cluster.communicate()[0], flush=True)
    return False


def passes(command: str) -> bool:
    return subprocess.run(command, shell=True, check=False).returncode == 0


def cpu_seconds() -> float:
    times = os.times()
    return times.children_user + times.children_system


def main() -> int:
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    block = re.findall(r"(?s)```sh\n(.*?)```", Path("README.md").read_text())[0]
    report: list[str] = []
    for command, check in zip(block.splitlines(), (serves_its_page, passes), strict=True):
        name = command.partition("#")[0].strip()
        started = time.monotonic()
        cpu_before = cpu_seconds()
        if not check(command):
            print(*report, f"{name} has failed", sep="\n")
            return 1
        report.append(f"{name}: {time.monotonic() - started:.0f} s, {cpu_seconds() - cpu_before:.0f} s of CPU time")
    size = subprocess.check_output(["du", "--summarize", "--block-size=MB"], text=True).split()[0]
    print(*report, f"the project takes {size}", sep="\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
