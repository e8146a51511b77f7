#!/usr/bin/env python3
"""Checks the dependencies for known advisories, with cargo-audit, npm and pip-audit. `make audit` installs the tools.

audit.py [rust] [npm] [python]

Exits with 1 if there is an advisory, and otherwise with 2 if something could not be checked.
ADVISORY_DB names a clone of RustSec's database, for a machine that cannot fetch it.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]


class NotCheckedError(Exception):
    pass


def report(field: str, *command: str | Path) -> Any:
    """Returns the JSON that a tool prints. The exit codes of the tools do not tell a finding from a failure."""
    try:
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    except OSError as error:
        raise NotCheckedError(f"cannot start {command[0]}: {error.strerror}") from error
    try:
        answer = json.loads(done.stdout)
    except ValueError:
        answer = {}
    if field not in answer:
        lines = (answer.get("message") or done.stderr or done.stdout).strip().splitlines() or ["no output"]
        reason = next((line for line in lines if "error" in line.lower()), lines[-1])
        raise NotCheckedError(f"{command[0]} has failed: {reason}")
    return answer


def check_rust(lock: Path) -> list[str]:
    clone = os.environ.get("ADVISORY_DB")
    database = ["--no-fetch", "--db", os.path.abspath(clone)] if clone else []
    answer = report("vulnerabilities", "cargo-audit", "audit", "--json", "--file", lock, *database)
    # Warnings are advisories about crates that are unsound, or no longer maintained.
    findings = answer["vulnerabilities"]["list"] + [each for kind in answer["warnings"].values() for each in kind]
    return [
        f"{each['package']['name']} {each['package']['version']}: {each['advisory']['id']} {each['advisory']['title']}"
        for each in findings
    ]


def check_npm(lock: Path) -> list[str]:
    # Offline, npm asks nobody and reports no advisory.
    options = ["--json", "--package-lock-only", "--offline=false", "--include=dev", "--include=optional"]
    answer = report("vulnerabilities", "npm", "audit", *options, "--prefix", lock.parent)
    # A cause that is only a name is a dependency, which has its own entry.
    causes = [cause for each in answer["vulnerabilities"].values() for cause in each["via"] if isinstance(cause, dict)]
    return [f"{each['name']} {each['range']}: {each['url']} {each['title']} ({each['severity']})" for each in causes]


def check_python(requirements: Path) -> list[str]:
    options = ["--format=json", "--strict", "--progress-spinner=off", "--no-deps", "--disable-pip"]
    with tempfile.TemporaryDirectory() as cache:
        answer = report("dependencies", "pip-audit", *options, "--cache-dir", cache, "--requirement", requirements)
    packages = answer["dependencies"]
    return [f"{each['name']} {each['version']}: {advisory['id']}" for each in packages for advisory in each["vulns"]]


@dataclass
class Ecosystem:
    file_name: str
    check: Callable[[Path], list[str]]
    # A file that names a package with an old advisory. A mirror without a database finds nothing in any file.
    known_bad: str


ECOSYSTEMS = {
    "rust": Ecosystem(
        "Cargo.lock",
        check_rust,
        'version = 4\n[[package]]\nname = "smallvec"\nversion = "0.6.9"\n'
        'source = "registry+https://github.com/rust-lang/crates.io-index"\n',
    ),
    "npm": Ecosystem(
        "package-lock.json",
        check_npm,
        '{"lockfileVersion": 3, "packages": {"node_modules/minimist": {"version": "0.0.8"}}}',
    ),
    "python": Ecosystem("requirements.txt", check_python, "jinja2==2.10\n"),
}


def audit(ecosystem: Ecosystem) -> bool:
    """Prints the advisories of each file. Returns whether there was one."""
    with tempfile.TemporaryDirectory() as folder:
        sample = Path(folder, ecosystem.file_name)
        sample.write_text(ecosystem.known_bad, encoding="utf-8")
        if not ecosystem.check(sample):
            raise NotCheckedError("the database lacks a well-known advisory. A mirror of the registry may have none")

    command = ["git", "ls-files", f":(glob)**/{ecosystem.file_name}"]
    paths = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False).stdout.splitlines()
    if not paths:
        raise NotCheckedError(f"Git lists no {ecosystem.file_name}")
    has_found = False
    for path in paths:
        findings = sorted(set(ecosystem.check(ROOT / path)))
        print(f"{path}:" if findings else f"{path}: no advisory", *findings, sep="\n  ", flush=True)
        has_found |= bool(findings)
    return has_found


def main(names: list[str]) -> int:
    if not set(names) <= set(ECOSYSTEMS):
        sys.exit(__doc__)
    has_found = has_failed = False
    for name in names or ECOSYSTEMS:
        try:
            has_found |= audit(ECOSYSTEMS[name])
        except NotCheckedError as error:
            print(f"NOT CHECKED: {name}: {error}", flush=True)
            has_failed = True
    return 1 if has_found else 2 if has_failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
