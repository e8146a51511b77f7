"""Tests the rules by which the released suites are chosen and judged, with small made-up test files."""

import os
import tempfile
import tomllib
import unittest
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

from execute import Executor
from plan import HERE, Job, PlanError, Suite, git, lacks_programs, make_plan, rewritten_since, select, shorten
from results import Expected, from_output
from run import judge
from tree import repair

# isort: split
import history

FILE = "workers/test/sample.test.mjs"
LISTED = Expected(["0.1.2"], FILE, "group > old (1)", "was wrong", corrected="a reason")
SWITCHED = replace(LISTED, corrected=None, compatibility="a reason")
THROW = 'throw new Error("was wrong")'


def sample(body: str, more: str = "") -> str:
    imports = 'import { after, describe, test } from "node:test";'
    return f'{imports} describe("group", () => {{ test("old (1)", () => {{ {body} }}); {more} }});'


class Verdicts(unittest.TestCase):
    def problems(self, code: str, *listed: Expected, deadline: float = 600) -> str:
        output = Path(self.enterContext(tempfile.TemporaryDirectory()))
        executor = Executor(output, output, deadline)
        file = executor.tree("0.1.2") / FILE
        file.parent.mkdir(parents=True)
        file.write_text(code)
        return "\n".join(judge(executor, Job(Suite("sample", []), FILE, ["0.1.2"]), list(listed)).problems)

    def test_failure_must_be_listed_with_its_release_and_error(self) -> None:
        self.assertEqual(self.problems(sample(THROW), LISTED), "")
        self.assertIn("not listed: group > old", self.problems(sample(THROW), replace(LISTED, releases=["0.1.1"])))
        self.assertIn("another error", self.problems(sample("missing()"), LISTED))

    def test_listed_test_must_exist_and_fail(self) -> None:
        found = self.problems(sample(""), LISTED, replace(LISTED, test="gone"))
        self.assertEqual(found.count("passes or has not run"), 2)

    def test_listed_failure_hides_no_failed_hook(self) -> None:
        self.assertIn("not listed: group\n", self.problems(sample(THROW, "after(() => missing())"), LISTED))

    def test_listed_failure_hides_no_crash(self) -> None:
        crash = 'test("crash", () => new Promise(() => setTimeout(() => process.exit(1), 100)));'
        self.assertNotEqual(self.problems(sample(THROW) + crash, LISTED), "")

    def test_switch_must_make_the_test_pass(self) -> None:
        child = """import { execFile } from "node:child_process";
            const lacksSwitch = await new Promise((resolve) =>
                execFile("/bin/sh", ["-uc", ": $FLOTILLA_COMPATIBILITY"], { env: {} }, resolve));"""
        self.assertEqual(self.problems(child + sample(f"if (lacksSwitch) {THROW}"), SWITCHED), "")
        self.assertIn("with FLOTILLA_COMPATIBILITY", self.problems(sample(THROW), SWITCHED))

    def test_file_that_does_not_load_or_end_fails(self) -> None:
        self.assertIn("not listed", self.problems('import "./gone.mjs";'))
        self.assertIn("has not ended", self.problems(sample("setInterval(() => {}, 100)"), deadline=0.3))

    def test_output_of_unittest_names_its_failures(self) -> None:
        results = from_output("FAIL: test_a (m.C.test_a)\n1 != 2\nRan 3 tests in 1s\nFAILED (failures=1, skipped=1)")
        self.assertEqual([result.status for result in results], ["passed", "skipped", "failed"])
        self.assertEqual((results[2].test, results[2].error), ("m.C.test_a", "1 != 2"))


class Plans(unittest.TestCase):
    def setUp(self) -> None:
        self.table = tomllib.loads((HERE / "suites.toml").read_text())
        if reason := next(filter(None, map(history.lacks_sources, history.RELEASES)), None):
            self.skipTest(reason)

    def test_file_is_skipped_if_it_would_build_a_release(self) -> None:
        jobs = make_plan(self.table)
        [starts_release] = select(jobs, ["0.1.4"], ["parcels"], ["/released."])
        [other] = select(jobs, ["0.1.4"], ["parcels"], ["/delivery."])
        self.enterContext(patch.object(history, "ROOT", Path(self.enterContext(tempfile.TemporaryDirectory()))))
        self.assertIsNone(lacks_programs(other))
        with patch.dict(os.environ, FLOTILLA_REQUIRE_RELEASES=""):
            self.assertIn("the release 0.1.1", lacks_programs(starts_release) or "")
        with patch.dict(os.environ, FLOTILLA_REQUIRE_RELEASES="1"):
            self.assertRaises(history.MissingReleaseError, lacks_programs, starts_release)

    def test_no_file_is_skipped_if_all_releases_have_a_program(self) -> None:
        with patch("plan.lacks_program", return_value=None):
            self.assertEqual([str(job) for job in make_plan(self.table) if lacks_programs(job)], [])

    def test_releases_share_a_file_only_if_its_imports_are_the_same(self) -> None:
        jobs = make_plan(self.table)
        [rooms] = select(jobs, ["0.1.0"], ["client"], ["/rooms."])
        self.assertIn("0.1.3", rooms.releases)
        # 0.1.3 has changed only a library of this file.
        [delivery] = select(jobs, ["0.1.2"], ["parcels"], ["/delivery."])
        self.assertEqual(delivery.releases, ["0.1.2"])

    def test_short_run_has_all_of_the_workers_and_the_rewritten_files_but_no_production_guide(self) -> None:
        jobs = select(make_plan(self.table), ["0.1.9"], [], [])
        rewritten = "cluster-tests/js/push/calls.test.mjs"
        guides = self.table["short"]["without"]
        self.assertLessEqual(set(guides), {job.file for job in jobs})
        with patch("plan.rewritten_since", return_value={rewritten, *guides}):
            short = shorten(jobs, **self.table["short"])
        self.assertEqual(short, select(jobs, [], ["workers"], []) + select(jobs, [], [], [rewritten]))

    def test_file_that_has_only_grown_is_not_rewritten(self) -> None:
        with patch("plan.git", return_value="3\t0\tgrown\0" + "1\t1\tchanged\0" + "0\t9\tremoved\0"):
            self.assertEqual(rewritten_since("a made-up commit"), {"changed", "removed"})

    def test_each_repair_fits_its_releases_once(self) -> None:
        for entry in self.table["repair"]:
            files = git("show", "--format=", "--name-only", entry["commit"]).splitlines()
            for release in entry["releases"]:
                tree = Path(self.enterContext(tempfile.TemporaryDirectory()))
                released = {tree / file: git("show", f"{history.RELEASES[release]}:{file}") for file in files}
                for path, text in released.items():
                    path.parent.mkdir(parents=True, exist_ok=True)
                    path.write_text(text)
                repair(tree, entry["commit"])
                self.assertEqual([path for path, text in released.items() if path.read_text() == text], [])
                self.assertRaisesRegex(PlanError, "does not fit", repair, tree, entry["commit"])

    def test_repair_may_not_adapt_an_application(self) -> None:
        with patch("tree.git", return_value="workers/test/acks.test.mjs\nworkers/test/apps/chat.mjs\n"):
            self.assertRaisesRegex(PlanError, "changes workers/test/apps/chat.mjs", repair, HERE, "a made-up commit")

    def test_unknown_names_and_forgotten_files_are_refused(self) -> None:
        jobs = make_plan(self.table)
        self.assertRaisesRegex(PlanError, "clint", select, jobs, [], ["raw", "clint"], [])
        self.assertRaisesRegex(PlanError, FILE, LISTED.check, jobs)
        del self.table["suites"]["grpc"]
        self.assertRaisesRegex(PlanError, "garbage.test.mjs", make_plan, self.table)


if __name__ == "__main__":
    unittest.main(buffer=True)
