"""Unpacks a release, and puts today's programs and packages where its tests look for them."""

import shutil
import subprocess
from pathlib import Path

from plan import PACKAGES, ROOT

SHARED = [
    "cluster-tests/js/node_modules",
    "cluster-tests/py/.venv",
    "node/web/node_modules",
    "workers/.venv",
    "workers/client/node_modules",
    "target/debug",
    "target/programs.json",
    "target/released",
]


def link(path: Path, target: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.symlink_to(target)


def unpack(commit: str, tree: Path, programs: Path) -> None:
    # A clone, because some tests read older releases from the history.
    subprocess.run(["git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, tree], check=True)
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    subprocess.run(["tar", "-xC", tree], input=archive, check=True)
    for package in PACKAGES:
        shutil.rmtree(tree / package, ignore_errors=True)
        shutil.copytree(ROOT / package, tree / package)
    for path in SHARED:
        link(tree / path, ROOT / path)
    link(tree / "target/programs", programs)
    # Tests load our package by its name and by its path. Both must lead to the same module.
    modules = tree / "workers/node_modules"
    link(modules / "@flotilla/socket.io", tree / "workers/node")
    for installed in (ROOT / "workers/node_modules").iterdir():
        if installed.name != "@flotilla":
            link(modules / installed.name, installed)
