#!/usr/bin/env python3
"""Builds api.rs, and the last release's Rust examples and docs, against the current crate.

programs.py api     compiles api.rs, without the names that the changelog's upgrade steps list
programs.py build   compiles the examples
programs.py run     runs the tests inside the examples, and the code in the docs

Each step needs `make programs`.
"""

import os
import re
import shutil
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

from crates import ROOT, rustc_flags
from history import LAST_RELEASE, RELEASES, lacks_sources, report_skip, unpack, upgrade_steps

HERE = Path(__file__).resolve().parent
FLAGS = ["--edition=2024", "--cfg=tokio_unstable", "-Awarnings", *rustc_flags(HERE / "programs.toml")]
SOURCES = ROOT / "target/released" / RELEASES[LAST_RELEASE] / "programs"
PACKAGE = SOURCES / "node"
# These use items that rustdoc hides. So does the folder `measure`.
BENCHMARKS = ("session_bench", "state_bench")


def is_listed(line: str, steps: str) -> bool:
    """Whether the steps have a line's name as `Type::member` or `module::item`. A type stands for its members."""
    found = re.match(r"(?:use |\w+!\()(flotilla[\w:]+)(?:, (\w+))?", line)
    if not found:
        return False
    path = [*found[1].split("::"), *filter(None, [found[2]])]
    names = [f"{owner}::{name}" for owner, name in pairwise(path) if name[0].isupper() or name == path[-1]]
    return any(re.search(rf"\b{name}(?![\w:])", steps) for name in names)


def api_compiles() -> bool:
    """This needs no Git history."""
    steps = upgrade_steps()
    # Empty lines keep the numbers in the compiler's messages right.
    lines = ["" if is_listed(line, steps) else line for line in (HERE / "api.rs").read_text().splitlines()]
    source = ROOT / "target/released/api.rs"
    source.parent.mkdir(exist_ok=True)
    source.write_text("\n".join(lines))
    output = ["--crate-type=lib", "--emit=metadata", f"--out-dir={source.parent}"]
    if subprocess.run(["rustc", *FLAGS, *output, source], cwd=ROOT).returncode == 0:
        return True
    print("Restore these names, or list them in the upgrade steps of CHANGELOG.md, as `Type::member` or `module::item`")
    return False


def write_examples() -> None:
    """As modules of one program, the examples compile faster than as a program each."""
    examples = [path for path in sorted(PACKAGE.glob("examples/*.rs")) if path.stem not in BENCHMARKS]
    (PACKAGE / "examples.rs").write_text("\n".join(f'#[path = "{it}"] mod example_{it.stem};' for it in examples))


def write_docs() -> None:
    """Gives rustdoc the pages whose code the release has tested itself."""
    code = "".join(path.read_text() for path in sorted(PACKAGE.glob("src/**/*.rs")))
    pages = re.findall(r'doc = include_str!\("(?:\.\./)+(docs/[^"]*|README\.md)', code)
    lines = [f'#[doc = include_str!("../{page}")] pub mod {re.sub("[/.-]", "_", page)} {{}}' for page in pages]
    (PACKAGE / "docs.rs").write_text("\n".join(lines))


def passes(program: str, *arguments: str) -> bool:
    variables = {"CARGO_MANIFEST_DIR": str(PACKAGE), "CARGO_PKG_NAME": "released", "CARGO_PKG_VERSION": LAST_RELEASE}
    command = [program, *(FLAGS if program in ("rustc", "rustdoc") else []), *arguments]
    print(f"     Running {LAST_RELEASE}: {program} {' '.join(arguments)}", flush=True)
    return subprocess.run(command, cwd=PACKAGE, env=os.environ | variables).returncode == 0


def build() -> bool:
    stamp = PACKAGE / "built"
    inputs = [*HERE.glob("programs.*")]
    inputs += [Path(flag.split("=", 2)[2]) for flag in FLAGS if flag.startswith("--extern=")]
    state = "\n".join(f"{path} {path.stat().st_mtime_ns}" for path in inputs)
    if stamp.exists() and stamp.read_text() == state:
        return True
    shutil.rmtree(SOURCES, ignore_errors=True)
    SOURCES.mkdir(parents=True)
    unpack(LAST_RELEASE, SOURCES, "README.md", "docs", "node/examples", "node/src")
    write_examples()
    write_docs()
    if not passes("rustc", "--test", "-Cstrip=debuginfo", "examples.rs", "-o", "run-examples"):
        return False
    stamp.write_text(state)
    return True


def run() -> bool:
    results = [passes("./run-examples"), passes("rustdoc", "--test", "docs.rs")]
    return all(results)


def main() -> int:
    step = {"api": api_compiles, "build": build, "run": run}[sys.argv[1]]
    if step is not api_compiles and (reason := lacks_sources(LAST_RELEASE)):
        report_skip(f"programs.py {sys.argv[1]}", reason)
        return 0
    return 0 if step() else 1


if __name__ == "__main__":
    sys.exit(main())
