"""Decides which test files of the releases run. A file that several releases share runs once."""

import posixpath
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parent.parent))
from history import RELEASES, lacks_program

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
TEST_FILES = ["*.test.mjs", "*_test.py"]
NODE_SETTINGS = "deploy/local.toml"
# The packages under test. Today's replace those of the release.
PACKAGES = ("workers/node/", "workers/python/", "workers/client/src/", "workers/client/dist/")
RELATIVE_PATH = re.compile(r"""["'](\.\.?/[^"'\n]+)["']""")


class PlanError(Exception):
    """The tables or the selection are wrong."""


@dataclass
class Suite:
    """suites.toml explains the fields."""

    name: str
    files: list[str]
    without: list[str] = field(default_factory=list)
    reads: list[str] = field(default_factory=list)
    nodes: str | None = None
    settings: str | None = None
    env: dict[str, str] = field(default_factory=dict)
    command: str | None = None
    prepare: str | None = None


@dataclass
class Job:
    suite: Suite
    file: str
    # The releases that share the file and all that it loads. It runs in the tree of the last one.
    releases: list[str]

    def __str__(self) -> str:
        return f"{','.join(self.releases)} {self.suite.name} {self.file}"

    def is_among(self, releases: list[str], suites: list[str], files: list[str]) -> bool:
        """An empty list selects everything."""
        return (
            (not releases or any(release in self.releases for release in releases))
            and (not suites or self.suite.name in suites)
            and (not files or any(part in self.file for part in files))
        )


@cache
def git(*arguments: str) -> str:
    # Test files also name images.
    done = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, encoding="utf-8", errors="replace")
    if done.returncode != 0:
        raise PlanError(done.stderr.strip())
    return done.stdout


@cache
def blobs_of(commit: str) -> dict[str, str]:
    """The path and the hash of each file that the tests take from a release."""
    entries = (entry.split(maxsplit=3) for entry in git("ls-tree", "-rz", commit).split("\0") if entry)
    return {path: blob for _mode, _type, blob, path in entries if not path.startswith(PACKAGES)}


def matching(paths: Iterable[str], patterns: list[str]) -> set[str]:
    return {path for path in paths if any(fnmatchcase(path, pattern) for pattern in patterns)}


def with_imports(files: set[str], blobs: dict[str, str]) -> set[str]:
    found, waiting = set(), list(files)
    while waiting:
        path = waiting.pop()
        if path in found or path not in blobs:
            continue
        found.add(path)
        if path.endswith((".js", ".mjs", ".cjs")):
            names = RELATIVE_PATH.findall(git("cat-file", "blob", blobs[path]))
            waiting += [posixpath.normpath(f"{path}/../{name}") for name in names]
    return found


def lacks_programs(job: Job) -> str | None:
    """The reason to skip a file that starts the program of a missing release. Such a file would build the program."""
    blobs = blobs_of(RELEASES[job.releases[-1]])
    code = "".join(git("cat-file", "blob", blobs[path]) for path in with_imports({job.file}, blobs))
    needed = [version for version, commit in RELEASES.items() if commit in code and "binary.sh" in code]
    return next(filter(None, map(lacks_program, needed)), None)


def make_plan(table: dict[str, Any]) -> list[Job]:
    """All jobs, in the order of the suites."""
    suites = [Suite(name, **fields) for name, fields in table["suites"].items()]
    jobs: dict[object, Job] = {}
    for release, commit in table["releases"].items():
        blobs = blobs_of(commit)
        node_settings = repr(tomllib.loads(git("cat-file", "blob", blobs[NODE_SETTINGS])))
        entries = [entry for entry in table["left_out"] if release in entry.get("releases", [release])]
        left_out = matching(blobs, [pattern for entry in entries for pattern in entry["files"]])
        unknown = matching(blobs, TEST_FILES) - left_out
        for suite in suites:
            files = matching(blobs, suite.files) - matching(blobs, suite.without) - left_out
            unknown -= files
            shared = matching(blobs, [*suite.reads, *filter(None, [suite.settings])])
            for file in sorted(files):
                inputs = frozenset((path, blobs[path]) for path in with_imports(shared | {file}, blobs))
                key = (suite.name, file, inputs, suite.nodes and node_settings)
                jobs.setdefault(key, Job(suite, file, [])).releases.append(release)
        if unknown:
            raise PlanError(f"add these files of {release} to a suite or to `left_out`: {' '.join(sorted(unknown))}")
    return sorted(jobs.values(), key=lambda job: suites.index(job.suite))


@cache
def rewritten_since(commit: str) -> set[str]:
    """The files in which today's tree has changed or removed a line of the commit."""
    rows = (row.split("\t", 2) for row in git("diff", "--numstat", "--no-renames", "-z", commit).split("\0") if row)
    return {path for _added, removed, path in rows if removed != "0"}


def shorten(jobs: list[Job], whole: list[str], without: list[str]) -> list[Job]:
    """`short` in suites.toml explains the rule."""
    return [
        job
        for job in jobs
        if job.file not in without
        and (job.suite.name in whole or job.file in rewritten_since(RELEASES[job.releases[-1]]))
    ]


def select(jobs: list[Job], releases: list[str], suites: list[str], files: list[str]) -> list[Job]:
    chosen = [job for job in jobs if job.is_among(releases, suites, files)]
    unused = [name for name in releases if not any(name in job.releases for job in chosen)]
    unused += [name for name in suites if not any(name == job.suite.name for job in chosen)]
    unused += [part for part in files if not any(part in job.file for job in chosen)]
    if unused:
        raise PlanError(f"the selection has no test file for {' '.join(unused)}. `{HERE}/run.py --list` shows all")
    return chosen
