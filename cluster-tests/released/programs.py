#!/usr/bin/env python3
"""Builds api.rs and the programs of each release against the current crate: its examples, its tests and its docs.

programs.py api               compiles api.rs
programs.py build             compiles the programs of the releases
programs.py run [FILTER...]   runs the code in the docs, and the tests of the examples or those that match

Each step needs `make programs`. With FLOTILLA_RELEASES=last, `build` and `run` take only the newest release.
"""

import os
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from crates import ROOT, rustc_flags
from history import RELEASES, is_selected, lacks_sources, report_skip

HERE = Path(__file__).resolve().parent
FLAGS = ["--edition=2024", "--cfg=tokio_unstable", "-Awarnings", *rustc_flags(HERE / "programs.toml")]


def git(*arguments: str) -> bytes:
    return subprocess.run(["git", *arguments], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout


def package_of(commit: str) -> Path:
    return ROOT / "target/released" / commit / "programs/node"


def unpack(commit: str) -> None:
    folder = package_of(commit).parent
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    archive = git(
        "archive", commit, "README.md", "docs", "node/examples", "node/tests", "node/fuzz/src", "node/src/apps"
    )
    subprocess.run(["tar", "-xC", folder], input=archive, check=True)


def write_library(package: Path) -> None:
    """As modules of one library, the examples are checked without the cost of a program for each."""
    lines = [f'#[path = "{path}"] mod example_{path.stem};' for path in sorted(package.glob("examples/*.rs"))]
    (package / "examples.rs").write_text("\n".join(lines))


def write_docs(commit: str, package: Path) -> None:
    included = r'doc = include_str!\("(\.\./)+\K(docs/[^"]*|README.md)'
    pages = git("grep", "-hoP", included, commit, "--", "node/src").decode().split()
    lines = [f'#[doc = include_str!("../{page}")] pub mod {re.sub("[/.-]", "_", page)} {{}}' for page in pages]
    (package / "docs.rs").write_text("\n".join(lines))


def join_tests(tests: Path) -> None:
    """0.1.0 has a program for each file of tests. One program takes a fraction of the time to build."""
    (tests / "controllers/main.rs").rename(tests / "controllers/mod.rs")
    for path in tests.glob("controllers/[!m]*.rs"):
        path.write_text(path.read_text().replace("crate::", "super::"))
    for path in [*tests.glob("*.rs"), tests / "controllers/mod.rs"]:
        text = re.sub(r'(?m)^#\[path = "\.\./common.*\n', "", path.read_text())
        path.write_text(re.sub(r"(?m)^mod (common|support);", r"use crate::\1;", text))
    (tests / "main.rs").write_text("".join(f"mod {path.stem};\n" for path in sorted(tests.iterdir())))


def write_example_tests(tests: Path) -> None:
    """A program with only the tests of the examples. It takes a fraction of the time to build."""
    [examples] = tests.rglob("examples.rs")
    (tests / "only_examples.rs").write_text(f'mod common;\n#[path = "{examples}"] mod examples;\n')


def passes(commit: str, program: str, *arguments: str) -> bool:
    package = package_of(commit)
    environment = os.environ | {
        "CARGO": shutil.which("cargo") or "cargo",
        "CARGO_BIN_EXE_flotilla": str(ROOT / "target/programs/flotilla"),
        "CARGO_MANIFEST_DIR": str(package),
        "CARGO_PKG_NAME": "released",
        # The tests of a release take it as their `compatibility`.
        "CARGO_PKG_VERSION": next(version for version in RELEASES if RELEASES[version] == commit),
    }
    command = [program, *(FLAGS if program in ("rustc", "rustdoc") else []), *arguments]
    done = subprocess.run(command, cwd=package, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    print(f"     Running {commit}: {program} {' '.join(arguments)}\n{done.stdout.decode()}", flush=True)
    return done.returncode == 0


def programs_of_tests(package: Path) -> list[str]:
    """The first file of each program."""
    sources = ["tests/main.rs", "tests/whole_process.rs", "tests/whole_process/main.rs"]
    return [source for source in sources if (package / source).exists()]


def compiles(commit: str, source: str, program: str) -> bool:
    return passes(commit, "rustc", "--test", "-Cstrip=debuginfo", source, "-o", program)


def runs_examples(commit: str) -> bool:
    """The examples of the releases between the first and the last two hardly differ. These are only type-checked."""
    first, *_, previous, last = RELEASES.values()
    return commit in (first, previous, last) or os.environ.get("LONG") == "1"


def api_compiles() -> bool:
    """This needs no Git history."""
    output = ["--crate-type=lib", "--emit=metadata", f"--out-dir={ROOT}/target/released"]
    return subprocess.run(["rustc", *FLAGS, *output, HERE / "api.rs"], cwd=ROOT).returncode == 0


def build(commit: str) -> bool:
    package = package_of(commit)
    stamp = package / "built"
    inputs = [*HERE.glob("programs.*")]
    inputs += [Path(flag.split("=", 2)[2]) for flag in FLAGS if flag.startswith("--extern=")]
    state = "\n".join(f"{path} {path.stat().st_mtime_ns}" for path in inputs) + f"\n{runs_examples(commit)}"
    if stamp.exists() and stamp.read_text() == state:
        return True
    unpack(commit)
    write_library(package)
    write_docs(commit, package)
    if not (package / "tests/main.rs").exists():
        join_tests(package / "tests")
    write_example_tests(package / "tests")
    results = [passes(commit, "rustc", "--crate-type=lib", "--emit=metadata", "examples.rs")]
    # The other tests run only on request, so they need no machine code here.
    results += [passes(commit, "rustc", "--test", "--emit=metadata", source) for source in programs_of_tests(package)]
    if runs_examples(commit):
        results.append(compiles(commit, "tests/only_examples.rs", "./run-examples"))
    if all(results):
        stamp.write_text(state)
    return all(results)


def run(commit: str) -> bool:
    if filters := sys.argv[2:]:
        sources = programs_of_tests(package_of(commit))
        results = [compiles(commit, source, "./run") and passes(commit, "./run", *filters) for source in sources]
    else:
        results = [passes(commit, "./run-examples")] if runs_examples(commit) else []
    return passes(commit, "rustdoc", "--test", "docs.rs") and all(results)


def main() -> int:
    if sys.argv[1] == "api":
        return 0 if api_compiles() else 1
    commits = []
    for version in filter(is_selected, RELEASES):
        if reason := lacks_sources(version):
            report_skip(f"programs.py {sys.argv[1]}", reason)
        else:
            commits.append(RELEASES[version])
    # Tests that wait for nodes run one release at a time.
    step, threads = {"build": (build, os.cpu_count()), "run": (run, 1)}[sys.argv[1]]
    with ThreadPoolExecutor(threads) as pool:
        failed = [commit for commit, passed in zip(commits, pool.map(step, commits), strict=True) if not passed]
    for commit in failed:
        print(f"the programs of {commit} fail")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
