#!/usr/bin/env python3
"""Runs each test of node/tests in a process of its own. Cargo calls it with a test program and its arguments.

A node that is dropped without a shutdown keeps some files open. In one process, these would add up to more than the
1,024 of a login, and a test that takes too many would fail all others.
"""

import os
import re
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

PROGRAMS_WITH_NODES = ("node-", "whole_process-")
# With other options, such as --nocapture, the program runs as usual.
KNOWN_OPTIONS = ("--test-threads=", "--skip")
IGNORED = re.compile(r"(?m)^test \S+ \.\.\. (ignored.*)$")


def list_tests(command: list[str]) -> list[str]:
    listed = subprocess.check_output([*command, "--list", "--format=terse"], text=True)
    return re.findall(r"(?m)^(\S+): test$", listed)


def run_test(program: str, name: str) -> tuple[str, str]:
    """Returns the verdict and the output."""
    done = subprocess.run([program, "--exact", name], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    output = done.stdout.decode(errors="replace")
    if ignored := IGNORED.search(output):
        return ignored[1], output
    has_passed = done.returncode == 0 and "test result: ok. 1 passed" in output
    return "ok" if has_passed else "FAILED", f"{output}\nexit code {done.returncode}"


def main(command: list[str]) -> int:
    program, *arguments = command
    has_other_options = any(each.startswith("-") and not each.startswith(KNOWN_OPTIONS) for each in arguments)
    if has_other_options or not Path(program).name.startswith(PROGRAMS_WITH_NODES):
        os.execv(program, command)

    threads = re.search(r"--test-threads=(\d+)", " ".join(arguments))
    started = time.monotonic()
    counts = Counter[str]()
    failures = []
    pool = ThreadPoolExecutor(int(threads[1]) if threads else os.cpu_count())
    try:
        names = {pool.submit(run_test, program, name): name for name in list_tests(command)}
        for test in as_completed(names):
            verdict, output = test.result()
            print(f"test {names[test]} ... {verdict}", flush=True)
            counts[verdict.partition(",")[0]] += 1
            if verdict == "FAILED":
                # Without the child's totals, which readers of the log would count twice.
                report = re.sub(r"(?m)^(test result:|running 1 test|failures:).*\n", "", output)
                failures.append(report)
    finally:
        pool.shutdown(cancel_futures=True)

    if failures:
        print("\nfailures:", *failures, sep="\n")
    totals = f"{counts['ok']} passed; {counts['FAILED']} failed; {counts['ignored']} ignored"
    print(f"\ntest result: {'FAILED' if failures else 'ok'}. {totals}; finished in {time.monotonic() - started:.2f}s\n")
    return 101 if failures else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
