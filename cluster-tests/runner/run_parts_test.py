"""Tests run_parts.py with a small Makefile in a repository of its own, and parts.toml against the real Makefile."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import tomllib
import unittest
from fnmatch import fnmatch
from pathlib import Path
from unittest import mock

from project_files import project_files
from run_parts import ROTATING_GROUPS, count_slots, read_parts, with_needs, without_replaced

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
WORKFLOW = ROOT / ".github/workflows/ci.yml"
CPU_SECONDS_OF_CI = 5400

MAKEFILE = """
.PHONY: build good bad after-bad left right alone endless stuck brief whole lonely costly
note = @echo $@ >> target/ran
wait_for = timeout 60 sh -c 'until grep -qx $(1) target/ran; do sleep 0.01; done'
needed-builds: $(NEEDED_BUILDS) ; @:
build: ; $(note)
good: build ; $(note)
bad: build ; $(note); cat target/said; test -e target/repaired
after-bad: bad ; $(note)
left: ; $(note); $(call wait_for,right); echo left-ends >> target/ran
right: ; $(note); $(call wait_for,left); echo right-ends >> target/ran
alone: ; $(note)
lonely: ; $(note)
costly: ; @ulimit -t 1; sh -c 'while :; do :; done' || true
endless: ; $(note); sleep 600
stuck: ; @trap '' TERM; setsid flock target/lock sleep 600 & sleep 600
brief: ; @sleep 0.3
whole: ; @cat target/said
"""

TABLE = """
slots-per-core = { suite = 2, heavy = 2 }
[builds]
build = { cpu = 1000 }
bad = { needs = ["build"], takes = { suite = 2 } }
after-bad = { group = "1", cpu = 20, needs = ["bad"], paths = ["docs/*"] }
good = { needs = ["build"], takes = { suite = 2 }, background = true }
left = { takes = { suite = 1 }, paths = ["src/*"] }
right = { takes = { suite = 1 }, paths = ["other/*"] }
alone = { takes = { suite = 99 }, markdown = ["docs/read.md"] }
lonely = { alone = true, markdown = [] }
costly = { cpu = 0 }
endless = {}
stuck = { minutes = 0.02, takes = { suite = 2 } }
brief = { minutes = 0.0001 }
whole = { complete_in_ci = true }

[suites.sized]
help = "A suite with all sizes."
run = ["echo $part >> target/ran; exit 1", "echo second >> target/ran"]
needs = ["build"]
daily = { cpu = 200, run = ["echo $part >> target/ran"] }
full = { cpu = 1000, includes = ["sized.daily"], paths = ["sized/*"] }
long = { group = "seeds", run = ["echo $part $(share 9) >> target/ran"], needs = [] }

[suites.lint]
run = ["until grep -qx lonely target/ran; do sleep 0.01; done"]
background = true

[suites.patient]
run = ["trap 'exit 0' INT; echo waits; read -r line; echo $line; while :; do sleep 0.01; done", "echo second"]
minutes = 0.0001
"""


class Runner(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.environment = {"PATH": os.environ["PATH"]}
        for name, text in {"Makefile": MAKEFILE, "parts.toml": TABLE, ".gitignore": "target", "target/ran": ""}.items():
            self.write(name, text)
        self.write("target/said", "the reason\n")
        self.write("tools.toml")
        commit = "git init -q && git add . && git -c user.name=test -c user.email=test@example.com commit -qm first"
        subprocess.run(commit, shell=True, cwd=self.root, env=self.environment, check=True, capture_output=True)

    def write(self, name: str, text: str = "") -> None:
        (self.root / name).parent.mkdir(exist_ok=True)
        (self.root / name).write_text(text)

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        self.write("target/ran")
        command = [sys.executable, str(HERE / "run_parts.py"), "--table=parts.toml", "--suites=2", *arguments]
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

    def test_part_that_runs_alone_waits_even_for_parts_with_other_slots(self) -> None:
        self.run_parts("left", "right", "lonely")
        self.assertRegex(self.output, r"(?s)has passed.*has passed.*== lonely starts")

    def test_part_that_runs_alone_waits_for_builds_in_the_background_but_not_for_suites(self) -> None:
        self.write("parts.toml", TABLE.replace("brief = { minutes = 0.0001 }", "brief = { background = true }"))
        self.run_parts("brief", "lonely")
        self.assertRegex(self.output, r"(?s)lonely has passed.*== brief starts")
        self.write("parts.toml", TABLE.replace("build = { cpu = 1000 }", "build = { background = true }"))
        self.assertEqual(self.run_parts("build", "lonely", "lint"), (0, ["build", "lonely"]))
        self.assertRegex(self.output, r"(?s)== lint starts.*build has passed.*== lonely starts")

    def test_size_is_selected_by_its_tier_or_its_name(self) -> None:
        for arguments in (["--tiers=daily"], ["sized.daily"], ["--direct=sized.daily"]):
            self.assertEqual(self.run_parts(*arguments), (0, ["build", "sized.daily"]))
        self.assertEqual(self.run_parts("--direct=sized.full"), (1, ["build", "sized.daily", "sized", "second"]))
        self.environment["MINUTES"] = "19"
        self.assertEqual(self.run_parts("--tiers=long"), (0, ["sized.long", "3"]))

    def test_named_suite_has_the_terminal_and_no_deadline_and_stops_at_ctrl_c(self) -> None:
        command = [sys.executable, str(HERE / "run_parts.py"), "--table=parts.toml", "--direct=patient"]
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "process_group": 0}
        # A shell starts a job in the background with SIGINT ignored, and Bash cannot trap an ignored signal.
        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        with subprocess.Popen(command, cwd=self.root, env=self.environment, **options) as suite:
            self.assertEqual(suite.stdout.readline(), "waits\n")
            print("typed", file=suite.stdin, flush=True)
            self.assertEqual(suite.stdout.readline(), "typed\n")
            os.killpg(suite.pid, signal.SIGINT)
            self.assertEqual(suite.communicate(timeout=60)[0], "")
        self.assertNotEqual(suite.returncode, 0)

    def test_advice_has_the_cost_of_the_parts_that_have_not_run(self) -> None:
        self.write("sized/file")
        self.run_parts("alone", "--advise=HEAD")
        self.assertIn("about 1,200 CPU seconds, and their builds up to 1,000 more.\n", self.output)
        self.run_parts("sized.daily", "--advise=HEAD")
        self.assertIn("about 1,000 CPU seconds, and their builds up to 0 more.\n", self.output)

    def test_excess_of_cpu_time_is_reported_and_fails_nothing(self) -> None:
        self.assertEqual(self.run_parts("build", "costly")[0], 0)
        self.assertRegex(self.output, r"(?m)^ +\d+ s +(\d+) s +\1 s +\d+ s  costly$")
        self.assertRegex(self.output, r"(?m)^( +\d+ s){3}  build$")

    def test_commit_selects_the_group_and_the_summary_names_its_command(self) -> None:
        self.write("target/repaired")
        commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=self.root, text=True)
        self.run_parts("--groups=", "--rotate=")
        group = int(commit, 16) % len(ROTATING_GROUPS) + 1
        self.assertTrue(self.output.endswith(f"make test-group CI_GROUP={group}\n"), self.output)
        self.assertEqual(self.run_parts("--groups=", "--rotate=1"), (0, ["build", "bad", "after-bad"]))
        self.assertIn(f"GROUP 1 of {len(ROTATING_GROUPS)}: after-bad\n", self.output)
        self.assertEqual(self.run_parts("--groups=", "--rotate=0"), (2, []))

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

    def test_change_of_markdown_repeats_only_the_parts_that_read_it(self) -> None:
        arguments = ["build", "alone", "lonely", "--skip-passed"]
        self.run_parts(*arguments)
        for name, repeated in {
            "docs/other.md": ["build"],
            "docs/read.md": ["build", "alone"],
            "docs/example.py": ["build", "alone", "lonely"],
        }.items():
            self.write(name)
            self.assertCountEqual(self.run_parts(*arguments)[1], repeated, name)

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
        self.assertRegex(self.output, "These parts rotate.*: after-bad\n")

    def test_signal_ends_the_parts_and_fails_the_run(self) -> None:
        runner = self.start("endless")
        while not self.ran() and runner.poll() is None:
            time.sleep(0.01)
        runner.terminate()
        self.assertIn("FAILED: endless", runner.communicate(timeout=60)[0])
        self.assertEqual(runner.returncode, 1)

    def test_deadline_kills_a_part_with_its_other_process_groups(self) -> None:
        self.assertEqual(self.run_parts("stuck", "good"), (1, ["build", "good"]))
        self.assertRegex(self.output, r"TIMED OUT: stuck was killed after 0.02 minutes.*\nFAILED: stuck")
        subprocess.run(["flock", "--wait=60", "target/lock", "true"], cwd=self.root, check=True)
        self.assertEqual(self.run_parts("brief", "--no-deadlines")[0], 0)

    def test_summary_names_skipped_tests_and_their_part_runs_again(self) -> None:
        self.write("target/a.mjs", 'import test from "node:test"; test("a", { skip: "needs root" }); test("b");')
        imports = "from unittest import TestCase, main, skip"
        self.write("target/b.py", f'{imports}\n@skip("needs helm")\nclass B(TestCase): test_b = id\nmain()')
        self.write("target/said", "test c ... ignored, needs time\ntest d ... ignored, `log_of` runs it\n")
        runners = f"(node --test --test-reporter=spec a.mjs && {sys.executable} b.py -v) >> said 2>&1"
        subprocess.run(runners, shell=True, cwd=self.root / "target", env=self.environment, check=True)
        self.write("target/repaired")
        for _ in range(2):
            self.assertEqual(self.run_parts("bad", "--skip-passed"), (0, ["build", "bad"]))
            self.assertEqual(re.findall(r"(?m)^SKIPPED in bad: .* (\w+)'?$", self.output), ["time", "root", "helm"])

    def test_skipped_tests_get_one_line_for_each_reason(self) -> None:
        self.write("target/said", "skipped 'old::a needs Git'\nskipped 'old::b needs Git'\nskipped 'needs root'\n")
        self.run_parts("whole")
        self.assertEqual(re.findall(r"SKIPPED in whole: (.*)", self.output), ["2 tests: needs Git", "needs root"])

    def test_part_that_must_be_complete_fails_in_ci_if_it_skips_a_test(self) -> None:
        self.write("target/said", "skipped 'needs root'\n")
        self.assertEqual(self.run_parts("whole")[0], 0)
        self.environment["CI"] = "true"
        self.assertEqual(self.run_parts("whole")[0], 1)
        self.assertRegex(self.output, r"(?s)\nFAILED: whole.*must skip no test:\n +skipped 'needs root'")
        self.write("target/said")
        self.assertEqual(self.run_parts("whole")[0], 0)

    def test_archive_skips_what_has_passed_and_gets_advice(self) -> None:
        shutil.rmtree(self.root / ".git")
        self.assertEqual(self.run_parts("good", "--advise=HEAD"), (0, ["build", "good"]))
        self.assertTrue(self.output.endswith("`make test-all` runs all of them.\n"), self.output)
        self.assertEqual(self.run_parts("good", "--skip-passed"), (0, []))
        self.write("src/file")
        self.assertEqual(self.run_parts("good", "--skip-passed"), (0, ["build", "good"]))

    def test_summary_has_the_seed_of_a_failed_part(self) -> None:
        self.write("target/said", "SEED=81 repeats this\n" + "noise\n" * 100)
        self.run_parts("bad")
        self.assertIn("SEED=81", self.output.partition("\nFAILED: bad")[2])

    def test_shards_together_run_each_part_and_repeat_only_what_others_need(self) -> None:
        self.write("target/repaired")
        ran = [self.run_parts("build", "bad", "after-bad", "good", f"--shard={number}/2") for number in (1, 2)]
        self.assertEqual(ran, [(0, ["build", "bad", "after-bad"]), (0, ["build", "good"])])
        self.assertEqual(self.run_parts("good", "--shard=3/2"), (2, []))


class Table(unittest.TestCase):
    def setUp(self) -> None:
        self.table = tomllib.loads((HERE / "parts.toml").read_text())
        self.parts, self.sizes = read_parts(self.table)
        rules = re.findall(r"(?m)^([a-z%-]+):(?!=| export)([^#\n]*)", (ROOT / "Makefile").read_text())
        self.rules = {name: prerequisites.split() for name, prerequisites in rules}
        self.commands = {*self.rules, *self.parts, *self.sizes}

    def needs(self, name: str) -> set[str]:
        return with_needs(self.parts, self.parts[name].needs)

    def make(self, *arguments: str) -> str:
        return subprocess.check_output(["make", *arguments], cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)

    def test_make_has_the_builds_and_the_runner_has_the_suites(self) -> None:
        builds = set(self.table["builds"])
        self.assertEqual(set(self.parts) & set(self.rules), builds)
        self.assertEqual({name for name in self.rules if name.endswith("-test")}, {"part-test"})
        self.assertLessEqual(set(self.sizes.values()), set(self.parts))
        for name, part in self.parts.items():
            self.assertLessEqual(self.needs(name), builds, name)
            self.assertNotRegex(" ".join(part.run), r"\b(make|npm)\b", name)

    def test_builds_need_what_their_rules_need(self) -> None:
        installers = ["web", "npm-packages", "pip-packages", "pip-workers"]
        installer_of = {file: name for name in installers for file in self.rules[name]} | {"$(WEB_IF_NPM)": "web"}
        for name in set(self.table["builds"]) - set(installers):
            for prerequisite in set(self.rules[name]) - {"tools", "$(MDBOOK)"}:
                self.assertIn(installer_of.get(prerequisite, prerequisite), self.needs(name), name)

    def test_help_fits_on_one_screen_and_all_names_the_other_commands(self) -> None:
        first = re.findall(r"(?m)^  make (\S+)(?: ALL=1)? +\w", self.make("help"))
        self.assertEqual(first[:3], ["cluster", "test", "cluster-test"])
        self.assertLessEqual(len(first), 25)
        listed = {
            name.replace("NAME", "%") for name in re.findall(r"(?m)^  make (\S+) +\S", self.make("help", "ALL=1"))
        }
        described = re.findall(r"(?m)^([a-z%-]+):.*## ", (ROOT / "Makefile").read_text())
        self.assertEqual(listed, {*described, *self.table["suites"]})

    def test_each_part_of_test_all_has_its_usual_cpu_time(self) -> None:
        lacking = [name for name, part in self.parts.items() if part.tier in ("daily", "full") and part.cpu is None]
        self.assertEqual(lacking, [])

    def test_each_run_of_ci_fits_its_cpu_time(self) -> None:
        # CI has one build, on which unit-test includes the slow tests.
        parts = {name: part for name, part in self.parts.items() if name not in ("programs", "slow-unit-test")}
        for group in ROTATING_GROUPS:
            names = [name for name, part in parts.items() if part.group in ("always", group)]
            seconds = sum(parts[name].cpu or 0 for name in without_replaced(parts, names))
            self.assertLessEqual(seconds, CPU_SECONDS_OF_CI, f"move a suite out of group {group}, or add a group")

    def test_script_of_ci_accepts_each_group(self) -> None:
        self.assertIn(f"^[1-{ROTATING_GROUPS[-1]}]?$", (ROOT / ".ci/run").read_text())

    def test_no_part_needs_one_of_another_rotating_group(self) -> None:
        for name, part in self.parts.items():
            for need in self.needs(name) if part.tier != "named" else []:
                self.assertIn(self.parts[need].group, ("always", part.group), name)

    def test_part_test_gives_the_dependencies_the_features_of_the_workspace(self) -> None:
        tools = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (tools / "cargo").write_text('#!/bin/sh\necho "$@"\n')
        (tools / "cargo").chmod(0o755)

        def features(target: str) -> set[str]:
            installed = [f"--old-file={name}" for name in ("tools", "web", "web-if-possible")]
            printed = self.make(*installed, f"PATH={tools}:{os.environ['PATH']}", target)
            selection = re.findall(r"--no-default-features .*?--features \S+", printed)[0]
            command = ["cargo", "tree", "--locked", "--prefix=none", "--format={p} {f}", *selection.split()]
            return set(subprocess.check_output(command, cwd=ROOT, text=True).replace(" (*)", "").splitlines())

        self.assertEqual(features("part-test") - features("test-build"), set())

    def test_each_tool_is_declared_and_used(self) -> None:
        used = {tool for part in self.parts.values() for tool in part.tools}
        self.assertEqual(used, set(tomllib.loads((HERE / "tools.toml").read_text())))

    def test_number_of_suites_follows_the_cores(self) -> None:
        for cores, suites, expected in [
            (1, None, [1, 1, 1]),
            (2, None, [3, 2, 1]),
            (8, None, [12, 8, 1]),
            (8, 1, [1, 1, 1]),
        ]:
            with mock.patch("os.sched_getaffinity", return_value=set(range(cores))):
                slots = count_slots(self.table["slots-per-core"], suites)
            self.assertEqual([slots["suite"], slots["heavy"], slots["cargo"]], expected)

    def test_each_pattern_matches_a_file(self) -> None:
        with contextlib.chdir(ROOT):
            files = project_files()
        for name, part in self.parts.items():
            for pattern in part.paths + part.markdown:
                self.assertTrue(any(fnmatch(file, pattern) for file in files), f"{name}: {pattern}")

    def test_workflow_calls_existing_targets_and_all_shards(self) -> None:
        workflow = WORKFLOW.read_text()
        self.assertLessEqual(set(re.findall(r"\bmake ([a-z-]+)", workflow)), self.commands)
        for listed in re.findall(r"shard: \[(.*)\]", workflow):
            shards = listed.split(", ")
            self.assertEqual(shards, [f"{number + 1}/{len(shards)}" for number in range(len(shards))])


class Versions(unittest.TestCase):
    def setUp(self) -> None:
        self.oldest = re.findall(r"Rust (1\.\d+)", (ROOT / "README.md").read_text())[0]
        self.linted = re.findall(r"LINTED_RUST=(\S+)", (HERE / "compile.sh").read_text())[0]

    def test_rust_of_the_readme_builds_the_tests(self) -> None:
        for name in ("Cargo.toml", "cluster-tests/rust-client/Cargo.toml"):
            self.assertIn(f'rust-version = "{self.oldest}"', (ROOT / name).read_text(), name)

    def test_workflow_uses_the_oldest_rust_and_that_of_the_lints(self) -> None:
        self.assertEqual(set(re.findall(r'(?:rust:|")(1\.\d+)', WORKFLOW.read_text())), {self.oldest, self.linted})

    def test_warnings_of_the_quick_build_fail_its_check_with_one_version_only(self) -> None:
        tools = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (tools / "rustc").write_text('#!/bin/sh\necho "rustc $VERSION.0"\n')
        (tools / "rustc").chmod(0o755)
        warned = "warning: `flotilla` (lib test) generated 2 warnings"
        for version, said, code in [(self.linted, warned, 1), (self.linted, "Finished", 0), ("1.200", warned, 0)]:
            variables = {"PATH": f"{tools}:{os.environ['PATH']}", "VERSION": version}
            done = subprocess.run(HERE / "deny_warnings.sh", input=said, env=variables, capture_output=True, text=True)
            self.assertEqual((done.returncode, done.stdout), (code, f"{said}\n"))

    def test_lints_are_errors_with_one_version_only(self) -> None:
        tools = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name in ("rustc", "rustdoc", "clippy-driver"):
            (tools / name).write_text(f'#!/bin/sh\necho {name} "$VERSION.0" "$@"\n')
            (tools / name).chmod(0o755)
        variables = {"PATH": f"{tools}:{os.environ['PATH']}", "CARGO_PKG_VERSION": "1", "RUSTDOC_OUTPUT": "."}
        for script in (HERE / "compile.sh", ROOT / "deploy/site/rustdoc.sh"):
            for version, flags in {self.linted: "-D warnings", "1.200": "--cap-lints warn"}.items():
                command = [str(script), "rustc", "--crate-name", "flotilla"]
                said = subprocess.check_output(command, env=variables | {"VERSION": version}, text=True)
                self.assertTrue(said.endswith(f" {flags}\n"), said)
