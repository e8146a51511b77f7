"""Reads the results of a test file, and compares them with expected-failures.toml."""

import json
import re
from dataclasses import dataclass

from plan import Job, PlanError


@dataclass
class Result:
    test: str
    # "passed", "failed" or "skipped".
    status: str
    error: str = ""


@dataclass
class Expected:
    """expected-failures.toml explains the fields."""

    releases: list[str]
    file: str
    test: str
    error: str
    corrected: str | None = None
    extended: str | None = None
    internal: str | None = None
    compatibility: str | None = None
    broken: str | None = None

    def applies_to(self, job: Job) -> bool:
        return self.file == job.file and any(release in job.releases for release in self.releases)

    def check(self, jobs: list[Job]) -> None:
        reasons = (self.corrected, self.extended, self.internal, self.compatibility, self.broken)
        if not self.error or sum(map(bool, reasons)) != 1:
            raise PlanError(f'"{self.test}" needs `error`, and exactly one reason')
        found = sorted({release for job in jobs if self.applies_to(job) for release in job.releases})
        if not found or found != sorted(self.releases):
            raise PlanError(f'"{self.test}" is listed for {self.releases}, but {self.file} runs for {found}')


def from_reporter(text: str) -> list[Result]:
    """A killed process can leave an unfinished last line."""
    return [Result(**json.loads(line)) for line in text.split("\n")[:-1]]


def from_output(text: str) -> list[Result]:
    """Reads the output of unittest, or of a script that prints like Node.js. Only failures have names."""

    def total(pattern: str) -> int:
        return sum(map(int, re.findall(pattern, text, re.MULTILINE)))

    if ran := total(r"^Ran (\d+) tests? in "):
        failures = re.findall(r"(?ms)^(?:FAIL|ERROR): \w+ \(([\w.]+)\)(.*?)(?=^={70}|^Ran \d)", text)
        skipped = total(r"^(?:OK|FAILED) \(.*skipped=(\d+)")
        passed = ran - skipped - len(dict(failures))
    else:
        failures = re.findall(r"(?m)^✖ (?!failing tests:)(.*?)(?: \([\d.]+ms\))?$((?:\n .*)*)", text)
        passed, skipped = total(r"^\S pass (\d+)$"), total(r"^\S skipped (\d+)$")
    failed = [Result(test, "failed", error.strip() or test) for test, error in failures]
    return [Result("", "passed")] * passed + [Result("", "skipped")] * skipped + failed


def problems(results: list[Result], expected: list[Expected]) -> list[str]:
    listed = {entry.test: entry for entry in expected}
    failed = [result for result in results if result.status == "failed"]
    found = []
    for result in failed:
        excerpt = "".join(f"\n      {line[:200]}" for line in result.error.splitlines()[:12])
        if result.test not in listed:
            found.append(f"fails, and is not listed: {result.test}{excerpt}")
        elif listed[result.test].error not in result.error:
            found.append(f"fails with another error than the listed one: {result.test}{excerpt}")
    for test in sorted(listed.keys() - {result.test for result in failed}):
        found.append(f"is listed as a failure, but passes or has not run: {test}")
    return found


def problems_with_switch(results: list[Result], tests: list[str]) -> list[str]:
    seen = {result.test for result in results if result.status != "skipped"}
    return problems(results, []) + [f"has not run: {test}" for test in tests if test not in seen]
