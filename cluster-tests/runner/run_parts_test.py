"""Tests run_parts.py with a small Makefile in a repository of its own, and parts.toml against the real Makefile."""

import os
import re
import subprocess
import sys
import tempfile
import time
import tomllib
import unittest
from fnmatch import fnmatch
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent

MAKEFILE = """
.PHONY: build good bad after-bad left right alone endless
note = @echo $@ >> target/ran
wait_for = timeout 60 sh -c 'until grep -qx $(1) target/ran; do sleep 0.01; done'
build: ; $(note)
good: build ; $(note)
bad: build ; $(note); cat target/said; test -e target/repaired
after-bad: bad ; $(note)
left: ; $(note); $(call wait_for,right); echo left-ends >> target/ran
right: ; $(note); $(call wait_for,left); echo right-ends >> target/ran
alone: ; $(note)
endless: ; $(note); sleep 600
"""

TABLE = """
slots = { suite = 2 }
[parts]
build = {}
bad = { needs = ["build"], takes = { suite = 2 } }
after-bad = { needs = ["bad"], paths = ["docs/*"] }
good = { needs = ["build"], takes = { suite = 2 }, background = true }
left = { takes = { suite = 1 }, paths = ["src/*"] }
right = { takes = { suite = 1 }, paths = ["other/*"] }
alone = { takes = { suite = 99 } }
endless = {}
"""


class Runner(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.environment = {"PATH": os.environ["PATH"]}
        for name, text in {"Makefile": MAKEFILE, "parts.toml": TABLE, ".gitignore": "target", "target/ran": ""}.items():
            self.write(name, text)
        self.write("target/said", "the reason\n")
        commit = "git init -q && git add . && git -c user.name=test -c user.email=test@example.com commit -qm first"
        subprocess.run(commit, shell=True, cwd=self.root, env=self.environment, check=True, capture_output=True)

    def write(self, name: str, text: str = "") -> None:
        (self.root / name).parent.mkdir(exist_ok=True)
        (self.root / name).write_text(text)

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        self.write("target/ran")
        command = [sys.executable, str(HERE / "run_parts.py"), "--table=parts.toml", *arguments]
        return subprocess.Popen(command, cwd=self.root, env=self.environment, stdout=subprocess.PIPE, text=True)

    def ran(self) -> list[str]:
        return (self.root / "target/ran").read_text().split()

    def run_parts(self, *arguments: str) -> tuple[int, list[str]]:
        """Returns the exit code, and what has run."""
        runner = self.start(*arguments)
        self.output = runner.communicate()[0]
        return runner.returncode, self.ran()

    def test_failure_stops_only_what_needs_it_and_is_named_with_its_command(self) -> None:
        self.assertEqual(self.run_parts("good", "after-bad", "--variant=NODES=5"), (1, ["build", "bad", "good"]))
        failed = r"FAILED: bad\..*: make bad NODES=5\n    the reason\n    make: .*"
        self.assertRegex(self.output, rf"(?m)^{failed}\nNOT RUN: after-bad, which needs bad$")

    def test_summary_names_the_failed_test_amid_a_long_log(self) -> None:
        noise = "noise\n" * 100
        for report in (
            "failures:\n\n---- the_test stdout ----",
            "✖ failing tests:\n\ntest at the_test.mjs:3:1",
            "===== FAILURES =====\n___ the_test ___",
            "FAIL: the_test (__main__.Runner.the_test)",
        ):
            self.write("target/said", f"{noise}{report}\n{noise}")
            self.run_parts("bad")
            summary = self.output.partition("\nFAILED: bad")[2]
            self.assertIn("the_test", summary)
            self.assertLess(summary.count("noise"), 20)

    def test_parts_run_side_by_side_as_far_as_there_are_slots(self) -> None:
        status, ran = self.run_parts("left", "right", "alone")
        self.assertEqual((status, len(ran), ran[-1]), (0, 5, "alone"))

    def test_second_run_can_skip_what_has_passed(self) -> None:
        self.run_parts("good", "bad")
        self.write("target/repaired")
        self.assertEqual(self.run_parts("good", "bad", "--skip-passed"), (0, ["build", "bad"]))
        self.assertRegex(self.output, "SKIPPED.*: good\n")
        self.assertEqual(self.run_parts("good", "bad", "--skip-passed"), (0, []))

    def test_nothing_is_skipped_unasked_or_after_a_change_or_in_ci(self) -> None:
        everything = (0, ["build", "good"])
        self.run_parts("good")
        self.assertEqual(self.run_parts("good"), everything)
        for text in ("new", "changed"):
            self.write("src/file", text)
            self.assertEqual(self.run_parts("good", "--skip-passed"), everything)
        self.assertEqual(self.run_parts("good", "--skip-passed", "--variant=NODES=5"), everything)
        self.environment["CI"] = "true"
        self.assertEqual(self.run_parts("good", "--skip-passed", "--variant=NODES=5"), everything)

    def test_failure_cancels_an_earlier_pass(self) -> None:
        self.write("target/repaired")
        self.run_parts("bad")
        (self.root / "target/repaired").unlink()
        self.run_parts("bad")
        self.assertEqual(self.run_parts("bad", "--skip-passed"), (1, ["build", "bad"]))

    def test_advice_names_the_parts_of_the_changed_paths(self) -> None:
        self.run_parts("build", "--advise=HEAD")
        self.assertTrue(self.output.endswith("need no further suite.\n"), self.output)
        for name in ("src/file", "docs/page"):
            self.write(name)
        self.run_parts("build", "--advise=HEAD")
        self.assertTrue(self.output.endswith('make test PARTS="after-bad left"\n'), self.output)

    def test_signal_ends_the_parts_and_fails_the_run(self) -> None:
        runner = self.start("endless")
        while not self.ran() and runner.poll() is None:
            time.sleep(0.01)
        runner.terminate()
        self.assertIn("FAILED: endless", runner.communicate(timeout=60)[0])
        self.assertEqual(runner.returncode, 1)


class Table(unittest.TestCase):
    def setUp(self) -> None:
        self.parts = tomllib.loads((HERE / "parts.toml").read_text())["parts"]
        rules = re.findall(r"(?m)^([a-z-]+):(?!=| export)([^#\n]*)", (ROOT / "Makefile").read_text())
        self.rules = {name: prerequisites.split() for name, prerequisites in rules}

    def needs(self, name: str) -> set[str]:
        direct = self.parts[name].get("needs", [])
        return set(direct).union(*map(self.needs, direct))

    def test_each_suite_of_the_makefile_is_a_part(self) -> None:
        suites = {name for name in self.rules if name.endswith(("-test", "-check"))}
        self.assertEqual(suites - set(self.parts), {"part-test", "images-test"})

    def test_parts_need_what_their_rules_need(self) -> None:
        for name in set(self.parts) - {"web", "setup", "tools"}:
            for prerequisite in self.rules[name]:
                # Variables name the files that `setup` installs.
                part = re.sub(r"^\$.*", "setup", re.sub(r".*-tools$", "tools", prerequisite))
                self.assertIn(part, self.needs(name), name)

    def test_each_pattern_matches_a_file(self) -> None:
        files = subprocess.run(["git", "ls-files"], cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
        for name, part in self.parts.items():
            for pattern in part.get("paths", []):
                self.assertTrue(any(fnmatch(file, pattern) for file in files), f"{name}: {pattern}")


if __name__ == "__main__":
    result = unittest.main(exit=False, verbosity=2).result
    failed = len(result.failures) + len(result.errors)
    # In the words of Node.js, which CI counts.
    for word, count in {"tests": result.testsRun, "pass": result.testsRun - failed, "fail": failed}.items():
        print(f"\N{INFORMATION SOURCE} {word} {count}")
    sys.exit(0 if result.wasSuccessful() else 1)
