#!/usr/bin/env python3
"""Runs the JavaScript and Python suites of the releases against today's node and worker packages."""

import argparse
import re
import shutil
import signal
import sys
import time
import tomllib
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from execute import SWITCH, Executor
from plan import HERE, ROOT, Job, PlanError, lacks_programs, make_plan, select, shorten
from results import Expected, problems, problems_with_switch
from tree import repair, unpack

# isort: split
from history import MissingReleaseError, lacks_sources, report_skip


@dataclass
class Verdict:
    job: Job
    counts: Counter[str]
    problems: list[str]


def judge(executor: Executor, job: Job, listed: list[Expected]) -> Verdict:
    started = time.monotonic()
    expected = [entry for entry in listed if entry.applies_to(job)]
    results = executor.run(job)
    found = problems(results, expected)
    counts = Counter(result.status for result in results if result.status != "failed")
    failed = [result for result in results if result.status == "failed"]
    counts["listed"] = sum(any(each.test == it.test and each.error in it.error for it in failed) for each in expected)
    if tests := [entry.test for entry in expected if entry.compatibility]:
        switched = executor.run_with_switch(job, tests)
        found += [f"with {SWITCH}={job.releases[-1]}, {line}" for line in problems_with_switch(switched, tests)]
        counts["switched"] = sum(result.test in tests and result.status == "passed" for result in switched)
    figures = ", ".join(f"{count} {status}" for status, count in counts.items() if count)
    print(f"{'✖' if found else '✔'} {job}: {figures} ({time.monotonic() - started:.0f} s)\n", end="", flush=True)
    return Verdict(job, counts, found)


def prepare(executor: Executor, jobs: list[Job], table: dict[str, Any]) -> None:
    if not (executor.programs / "flotilla").exists():
        raise PlanError(f"{executor.programs} has no node. Run `make programs`")
    shutil.rmtree(executor.output, ignore_errors=True)
    for release in {job.releases[-1] for job in jobs}:
        unpack(table["releases"][release], executor.tree(release), executor.programs)
        for entry in table["repair"]:
            if release in entry["releases"]:
                repair(executor.tree(release), entry["commit"])
    for name, command in {job.suite.name: job.suite.prepare for job in jobs}.items():
        log = executor.output / f"{name}.log"
        if command and executor.call(["bash", "-c", command], ROOT, executor.environment(), log) != 0:
            raise PlanError(f"the suite {name} cannot be prepared. See {log}")


def print_summary(executor: Executor, verdicts: list[Verdict], seconds: float) -> None:
    counts = sum((verdict.counts for verdict in verdicts), Counter[str]())
    shared = sum(len(verdict.job.releases) for verdict in verdicts)
    failures = sum(len(verdict.problems) for verdict in verdicts)
    print(
        f"{len(verdicts)} files stand for {shared} of the releases, and took {seconds:.0f} s. Logs: {executor.output}"
    )
    print(f"{counts['listed']} tests fail as listed. Of these, {counts['switched']} pass with {SWITCH}")
    # CI counts these lines, as it does those of Node.js.
    for name, count in {"pass": counts["passed"], "fail": failures, "skipped": counts["skipped"]}.items():
        print(f"\N{INFORMATION SOURCE} {name} {count}")
    if failures:
        print("✖ failing tests:")
    for verdict in verdicts:
        if verdict.problems:
            job = verdict.job
            print(f"make released-suites RELEASE={job.releases[-1]} SUITE={job.suite.name} ONLY={job.file}")
            print(*(f"  {line}" for line in [f"log: {executor.folder(job)}/log", *verdict.problems]), sep="\n")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--releases", nargs="*", default=[], help="versions, such as 0.1.2")
    parser.add_argument("--suites", nargs="*", default=[], help="names from suites.toml")
    parser.add_argument("--files", nargs="*", default=[], help="parts of the paths of test files")
    parser.add_argument("--short", action="store_true", help="only the files that `short` in suites.toml selects")
    parser.add_argument("--list", action="store_true", help="prints the selected files, and runs nothing")
    parser.add_argument("--jobs", type=int, default=2, help="how many files run at once")
    parser.add_argument("--deadline", type=float, default=900, help="seconds for each file")
    parser.add_argument("--programs", type=Path, default=ROOT / "target/programs", help="the programs under test")
    parser.add_argument("--name", default="last", help="the logs replace those in target/released-suites/NAME")
    options = parser.parse_args()
    if options.jobs < 1 or options.deadline <= 0:
        parser.error("--jobs and --deadline must be positive")
    if not re.fullmatch(r"[\w-]+", options.name):
        parser.error("--name may have only letters, digits, _ and -")
    return options


def main() -> int:
    started, options = time.monotonic(), parse_options()
    table = tomllib.loads((HERE / "suites.toml").read_text())
    if missing := {path.parent.name for path in HERE.parent.glob("*/state.json")} - set(table["releases"].values()):
        raise PlanError(f"add the release {' '.join(missing)} to suites.toml")
    # Releases share files and entries of expected-failures.toml, so the plan needs the whole history.
    if reason := next(filter(None, map(lacks_sources, table["releases"])), None):
        report_skip("each released suite", reason)
        return 0
    jobs = make_plan(table)
    listed = [Expected(**entry) for entry in tomllib.loads((HERE / "expected-failures.toml").read_text())["failure"]]
    for entry in listed:
        entry.check(jobs)
    if options.short:
        jobs = shorten(jobs, **table["short"])
    jobs = select(jobs, options.releases, options.suites, options.files)
    if options.list:
        print(*jobs, sep="\n")
        return 0
    for job in list(jobs):
        if reason := lacks_programs(job):
            report_skip(str(job), reason)
            jobs.remove(job)

    executor = Executor(ROOT / "target/released-suites" / options.name, options.programs.resolve(), options.deadline)
    prepare(executor, jobs, table)
    pool = ThreadPoolExecutor(options.jobs)
    try:
        verdicts = list(pool.map(lambda job: judge(executor, job, listed), jobs))
    finally:
        executor.interrupted.set()
        pool.shutdown(cancel_futures=True)
    print_summary(executor, verdicts, time.monotonic() - started)
    return 1 if any(verdict.problems for verdict in verdicts) else 0


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        sys.exit(main())
    except (PlanError, MissingReleaseError) as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit("interrupted")
