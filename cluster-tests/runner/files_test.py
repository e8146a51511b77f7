"""Runs the commands of all suites on empty test files, with programs that only print what they would test.

Also checks the direction of the imports between the two folders of tests.
"""

import contextlib
import os
import re
import shutil
import subprocess
import tempfile
import tomllib
import unittest
from fnmatch import fnmatch
from pathlib import Path

from project_files import project_files
from run_parts import BASH, read_parts

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
TEST_FILES = ["*.test.*js", "*.test.*ts", "*_test.py"]
# A program of a test, and no test.
NO_TESTS = {"workers/test/apps/server_for_each_test.py", "cluster-tests/runner/each_test.py"}
# These programs run the tests in their own folder.
FOLDER_RUNNERS = [
    "cluster-tests/js/balancer/run.mjs",
    "cluster-tests/deploy/run.py",
    "cluster-tests/runner/run_tests.py",
]
PRINTS_FILES = 'for argument; do echo "tests $PWD/$argument"; done'
SCRIPTS = {
    "bin/node": PRINTS_FILES,
    "bin/python3": PRINTS_FILES,
    "cluster-tests/py/.venv/bin/python": PRINTS_FILES,
    "target/programs/cluster": 'while [ "$1" != --exec ]; do shift; done; shift; exec "$@"',
    "deploy/dist.sh": "",
    "cluster-tests/deploy/vm/prepare.sh": "",
    "cluster-tests/deploy/vm/with-guest.sh": 'shift; exec "$@"',
    "cluster-tests/js/frameworks/prepare.sh": "",
    "cluster-tests/js/images/build.sh": "",
    "cluster-tests/js/systems/prepare.sh": "",
    "cluster-tests/js/toolchains/prepare.sh": "",
}
REAL = ["bash", "env", "dirname", "rm"]

with contextlib.chdir(ROOT):
    FILES = project_files()
TESTS = {name for name in FILES if any(fnmatch(name, pattern) for pattern in TEST_FILES)} - NO_TESTS


class Files(unittest.TestCase):
    def setUp(self) -> None:
        self.tree = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.parts, _ = read_parts(tomllib.loads((HERE / "parts.toml").read_text()))
        scripts = {name: "" for name in TESTS} | SCRIPTS
        scripts |= {name: (ROOT / name).read_text() for name in FILES if fnmatch(name, "*/js/*/settings.sh")}
        scripts["cluster-tests/js/matrix/run.sh"] = (ROOT / "cluster-tests/js/matrix/run.sh").read_text()
        for name, commands in scripts.items():
            (self.tree / name).parent.mkdir(parents=True, exist_ok=True)
            (self.tree / name).write_text(f"#!/bin/sh\n{commands}\n")
            (self.tree / name).chmod(0o755)
        for name in REAL:
            (self.tree / "bin" / name).symlink_to(shutil.which(name))
        (self.tree / "target/quick").symlink_to("programs")

    def files_of(self, name: str) -> list[str]:
        """Commands that need other programs fail, because the tree has none."""
        options = {"cwd": self.tree, "env": {"PATH": f"{self.tree}/bin"}, "stdin": subprocess.DEVNULL}
        printed = subprocess.run([*BASH, self.parts[name].script()], **options, capture_output=True, text=True).stdout
        named = [os.path.relpath(path, self.tree) for path in re.findall(r"(?m)^tests (.*)", printed)]
        folders = {os.path.dirname(path) for path in named if path in FOLDER_RUNNERS}
        named += [path for path in TESTS if os.path.dirname(path) in folders]
        return [path for path in named if any(fnmatch(path, pattern) for pattern in TEST_FILES)]

    def test_each_test_file_belongs_to_a_suite_and_each_named_file_exists(self) -> None:
        run = {path for name, part in self.parts.items() if part.run for path in self.files_of(name)}
        self.assertEqual(sorted(TESTS - run), [], "add these files to a suite in cluster-tests/runner/parts.toml")
        self.assertEqual(sorted(run - TESTS), [], "a suite names files that do not exist")

    def test_suite_does_not_repeat_the_files_of_the_daily_size_that_it_includes(self) -> None:
        for name in ("workers-test", "push-test"):
            self.assertEqual(set(self.files_of(name)) & set(self.files_of(f"{name}.daily")), set())


class Imports(unittest.TestCase):
    def test_workers_import_nothing_from_cluster_tests(self) -> None:
        imports = re.compile(r"""\b(from|import|require)[ (]+["'`][./]*/cluster-tests/""")
        sources = [name for name in FILES if re.fullmatch(r"workers/.*\.[cm]?[jt]sx?", name)]
        importers = [name for name in sources if imports.search((ROOT / name).read_text())]
        self.assertEqual(importers, [], "move the helper that these files import to workers/test/lib")


if __name__ == "__main__":
    unittest.main()
