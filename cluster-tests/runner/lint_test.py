"""Tests that the linters take new files wherever they are, in a small project without Git."""

import contextlib
import shutil
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

from lint import EXCEPTIONS, ROOT
from project_files import project_files


class NewFiles(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.write(EXCEPTIONS, 'prettier = ["old/messy.mjs"]\ntsc = ["old/messy.mjs", "workers/eslint.config.mjs"]')
        for name in (".gitignore", "workers/package.json", "workers/eslint.config.mjs", "workers/ruff.toml"):
            shutil.copy(ROOT / name, self.write(name, ""))
        (self.root / "workers/node_modules").symlink_to(ROOT / "workers/node_modules")

    def write(self, name: str, text: str) -> Path:
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{text}\n")
        return path

    def lint(self, *arguments: str) -> tuple[int, str]:
        command = [ROOT / "cluster-tests/runner/lint.py", f"--root={self.root}", *arguments]
        done = subprocess.run(command, cwd=self.root, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        return done.returncode, done.stdout

    def test_each_tool_takes_new_files_but_no_listed_or_ignored_ones(self) -> None:
        refused = {
            "new/unused.test.mjs": "const unused = 1;",
            "new/messy.test.mjs": "console.log( 1 )",
            "new/untyped.mjs": "export const same = (value) => value;",
            "new/unused_test.py": "import os",
            "new/messy_test.py": "print( 1 )",
            "new/untyped.py": "def same(value):\n    return value",
            "new/unquoted.sh": "#!/bin/sh\necho $1",
            "new/command": "#!/usr/bin/env bash\necho $1",
        }
        accepted = {
            "old/messy.mjs": "console.log( 1 )",
            "target/messy.py": "print( 1 )",
            "new/node_modules/messy.js": "console.log( 1 )",
            "new/plain.test.mjs": refused["new/untyped.mjs"],
            "new/plain_test.py": refused["new/untyped.py"],
        }
        for name, text in (refused | accepted).items():
            self.write(name, text)
        status, output = self.lint()
        self.assertEqual([name for name in refused | accepted if name in output], list(refused), output)
        self.assertIn("eslint, prettier, tsc, ruff, mypy, shellcheck found problems", output)
        self.assertEqual(status, 1)

    def test_fix_changes_only_the_named_files(self) -> None:
        named = self.write("new/named.py", "print( 1 )")
        other = self.write("new/other.py", "print( 1 )")
        self.assertEqual(self.lint("--fix", "new/named.py"), (0, ""))
        self.assertEqual([named.read_text(), other.read_text()], ["print(1)\n", "print( 1 )\n"])
        self.assertEqual(self.lint("new/missing.py")[0], 2)

    def test_archive_has_the_same_files_as_a_clone(self) -> None:
        self.write("deep/.gitignore", "/out\nCargo.lock")
        for name in ("deep/out/a", "deep/er/out/a", "deep/er/Cargo.lock", "Cargo.lock", "deep/target/a", "a.log"):
            self.write(name, "")
        (self.root / "workers/node_modules").unlink()
        with contextlib.chdir(self.root):
            in_archive = project_files()
            subprocess.run(["git", "init", "--quiet"], check=True)
            self.assertEqual(in_archive, project_files())
        self.assertIn("deep/target/a", in_archive)


class Exceptions(unittest.TestCase):
    def test_each_listed_file_exists(self) -> None:
        listed = [name for names in tomllib.loads((ROOT / EXCEPTIONS).read_text()).values() for name in names]
        self.assertEqual([name for name in listed if not (ROOT / name).exists()], [])
