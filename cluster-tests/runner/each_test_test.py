"""Runs each_test.py on a script that stands in for a program with Rust tests."""

import subprocess
import tempfile
import unittest
from pathlib import Path

PROGRAM = """#!/bin/sh
case "$*" in
*--list*) printf '%s: test\\n' a::passes b::fails c::crashes d::is_ignored e::exits_early ;;
"--exact a::passes") echo "test result: ok. 1 passed; 0 failed" ;;
"--exact b::fails") echo "the reason"; echo "test result: FAILED. 0 passed; 1 failed"; exit 101 ;;
"--exact c::crashes") kill -9 $$ ;;
"--exact d::is_ignored") echo "test d::is_ignored ... ignored, needs root" ;;
"--exact e::exits_early") ;;
*) echo "ran with $*" ;;
esac
"""


class EachTest(unittest.TestCase):
    def run_program(self, name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        program = Path(self.enterContext(tempfile.TemporaryDirectory())) / name
        program.write_text(PROGRAM)
        program.chmod(0o755)
        command = [Path(__file__).with_name("each_test.py"), program, *arguments]
        return subprocess.run(command, capture_output=True, text=True)

    def test_failure_or_crash_of_one_test_fails_no_other(self) -> None:
        done = self.run_program("node-1a2b", "--test-threads=1")
        self.assertEqual(done.returncode, 101)
        self.assertIn("test a::passes ... ok\n", done.stdout)
        self.assertIn("test d::is_ignored ... ignored, needs root\n", done.stdout)
        self.assertIn("the reason", done.stdout.partition("failures:")[2])
        self.assertEqual(done.stdout.count("test result:"), 1)
        self.assertIn("test result: FAILED. 1 passed; 3 failed; 1 ignored;", done.stdout)

    def test_other_programs_and_other_options_run_as_usual(self) -> None:
        self.assertEqual(self.run_program("flotilla-1a2b", "raft::").stdout, "ran with raft::\n")
        self.assertEqual(self.run_program("node-1a2b", "--nocapture").stdout, "ran with --nocapture\n")
