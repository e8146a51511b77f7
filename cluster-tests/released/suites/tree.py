"""Unpacks a release, and puts today's programs and packages where its tests look for them."""

import shutil
import subprocess
from pathlib import Path

from plan import PACKAGES, ROOT, TEST_FILES, PlanError, git, matching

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
# Parts of the tests that play a system around the product, and no program of a user.
STAND_INS = {"cluster-tests/deploy/kubelet.py"}


def link(path: Path, target: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.symlink_to(target)


def repair(tree: Path, commit: str) -> None:
    """Applies a later commit to a release. It may change only tests, because applications stand for those of users."""
    files = set(git("show", "--format=", "--name-only", commit).splitlines())
    if others := files - matching(files, TEST_FILES) - STAND_INS:
        raise PlanError(f"the repair {commit} in suites.toml may change only tests, but changes {min(others)}")
    patch = git("diff-tree", "--patch", commit)
    done = subprocess.run(["git", "apply"], cwd=tree, input=patch, capture_output=True, encoding="utf-8")
    if done.returncode != 0:
        raise PlanError(f"the repair {commit} in suites.toml does not fit {tree.name}: {done.stderr.strip()}")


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
