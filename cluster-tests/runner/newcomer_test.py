"""Runs the real Makefile in an archive, on a machine whose compilers, installers and servers are scripts."""

import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
import unittest
from pathlib import Path

from run_parts import ROTATING_GROUPS

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
RELEASES = list(tomllib.loads((ROOT / "cluster-tests/released/releases.toml").read_text())["releases"].values())

COPIED = [
    "Makefile",
    ".gitignore",
    "cluster-tests/runner/*.*",
    "cluster-tests/released/binary.sh",
    "cluster-tests/released/releases.toml",
]
REAL = "bash sh env make sed mkdir dirname flock cat touch nproc"
FAKE = """cargo cc c++ node npm chromium haproxy nginx redis-server openssl pkg-config prometheus promtool php go git
    curl jq ip lintian shellcheck x86_64-w64-mingw32-gcc wine qemu-aarch64 dpkg micromamba ssh-keygen"""
IN_EVERY_RUN = """rust-check js-check python-check shell-check unit-test sim-test cluster-test client-test
    workers-test.daily workers-test push-test.daily push-test presence-test comeback-test.daily parity-test.daily
    api-check names-check files-check"""
REPLACED = {"comeback-test.daily", "parity-test.daily"}
BUILDS = list(tomllib.loads((HERE / "parts.toml").read_text())["builds"])


class Machine(unittest.TestCase):
    def setUp(self) -> None:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.tree = folder / "tree"
        self.bin = folder / "bin"
        for path in (path for pattern in COPIED for path in ROOT.glob(pattern)):
            copy = self.tree / path.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, copy)
        self.script(self.bin / "id", "echo 1000")
        # Beside other suites, a part with a low priority would wait for minutes.
        self.script(self.bin / "nice", 'shift 2; exec "$@"')
        self.script(self.bin / "python3", f'exec "{sys.executable}" "$@"')
        for name in [*FAKE.split(), "apt-get"]:
            self.script(self.bin / name, f'echo "ran {name} $*"')
        for name in REAL.split():
            (self.bin / name).symlink_to(shutil.which(name))

    def script(self, path: Path, commands: str = "") -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"#!/bin/sh\n{commands}\n")
        path.chmod(0o755)

    def remove(self, *names: str) -> None:
        for name in names:
            (self.bin / name).unlink()

    def make(self, *arguments: str, **variables: str) -> int:
        variables |= {name.upper(): f"{self.bin}/{name}" for name in ["chromium", "haproxy", "nginx"]}
        variables["PATH"] = str(self.bin)
        options = {"cwd": self.tree, "env": variables, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = subprocess.run(["make", *arguments], **options, text=True)
        self.output = done.stdout
        return done.returncode

    def empty_the_builds(self, *names: str) -> None:
        makefile = self.tree / "Makefile"
        rules = rf"(?m)^({'|'.join(names or BUILDS)}):(?! export).*\n(\t.*\n)*"
        makefile.write_text(re.sub(rules, r"\1: ; @:\n", makefile.read_text()))

    def empty_the_parts(self) -> None:
        """Only `tools` and the commands that call the runner keep their recipes."""
        self.empty_the_builds()
        table = self.tree / "cluster-tests/runner/parts.toml"
        commands = r'''(?s)\brun = \[(\s*(""".*?"""|\'[^\']*\'),?)+\s*\]'''
        table.write_text(re.sub(commands, 'run = ["true"]', table.read_text()))

    def install_commands(self) -> set[str]:
        return set(re.findall(r"(?m)^ *(.*apt-get install.*)$", self.output))

    def passed(self) -> set[str]:
        return set(re.findall(r"(?m)^== (\S+) has passed", self.output))


class Tools(Machine):
    def test_one_command_names_all_that_is_missing_before_anything_is_installed(self) -> None:
        self.remove("redis-server", "php", "lintian", "shellcheck", "haproxy", "c++", "node", "wine")
        self.script(self.bin / "cargo", '[ "$1" != clippy ]')
        self.assertEqual(self.make("setup"), 2)
        packages = "g++ haproxy lintian php-cli php-sqlite3 redis-server shellcheck"
        command = f"sudo apt-get update && sudo apt-get install --no-install-recommends {packages}"
        self.assertEqual(self.install_commands(), {f"{command} && rustup component add clippy"})
        self.assertIn("install Node.js 26", self.output)
        self.assertNotIn("ran ", self.output)

    def test_suite_asks_only_for_its_own_tools(self) -> None:
        self.remove("redis-server", "php", "lintian")
        self.assertEqual(self.make("push-test"), 2)
        self.assertIn("MISSING TOOLS: php\n", self.output)
        self.assertNotIn("ran ", self.output)

    def test_suites_that_have_their_tools_run_and_the_others_fail_the_run(self) -> None:
        self.remove("redis-server", "php")
        self.empty_the_parts()
        self.assertEqual(self.make("test-all"), 2)
        self.assertTrue(self.output.startswith("MISSING TOOLS: php, redis-server\n"), self.output)
        not_run = re.findall(r"(?m)^NOT RUN: (.*)", self.output)
        self.assertIn("push-test, which needs php", not_run)
        self.assertIn("workers-test, which needs redis-server", not_run)
        self.assertLessEqual({"cluster-test", "client-test", "browser-test", "unit-test"}, self.passed())
        self.assertEqual(len(self.install_commands()), 1)
        self.assertIn("apt-get install", self.output.partition("== parts ==")[2])

    def test_quick_needs_no_server_no_browser_and_no_git(self) -> None:
        self.remove(*set(FAKE.split()) - {"cargo", "cc", "node", "npm", "openssl"})
        self.empty_the_parts()
        self.assertEqual(self.make("quick"), 0, self.output)
        self.assertLessEqual({"format", "rust-check", "unit-test", "differential-test"}, self.passed())

    def test_root_installs_once_and_only_the_parts_that_need_it_wait(self) -> None:
        self.remove("redis-server", "php", "lintian")
        self.script(self.bin / "id", "echo 0")
        installs = f"{shutil.which('cp')} {self.bin}/go {self.bin}/$name"
        self.script(self.bin / "apt-get", f'echo "apt-get $*"; for name in php redis-server; do {installs}; done')
        self.empty_the_parts()
        self.assertEqual(self.make("test", "PARTS=push-test workers-test"), 0, self.output)
        command = "apt-get install -y -qq --no-install-recommends php-cli php-sqlite3 redis-server"
        self.assertEqual(self.install_commands(), {command})
        self.assertLess(self.output.index("== web starts"), self.output.index("== tools has passed"))
        self.assertLess(self.output.index("== tools has passed"), self.output.index("== push-test starts"))

    def test_failed_installation_stops_only_the_parts_that_need_it(self) -> None:
        self.remove("php")
        self.script(self.bin / "id", "echo 0")
        self.empty_the_parts()
        self.assertEqual(self.make("test", "PARTS=push-test client-test"), 2)
        self.assertIn("NOT RUN: push-test, which needs tools", self.output)
        self.assertIn("client-test", self.passed())


class Tiers(Machine):
    def suites_of(self, *arguments: str) -> set[str]:
        self.assertEqual(self.make(*arguments), 0, self.output)
        return self.passed() - set(BUILDS) | self.passed() & {"windows-check"}

    def test_daily_tests_need_no_server_no_browser_and_no_git(self) -> None:
        self.remove(*set(FAKE.split()) - {"cargo", "cc", "node", "npm", "openssl"})
        self.empty_the_parts()
        self.assertLessEqual({"js-check", "rust-check", "unit-test", "workers-test.daily"}, self.suites_of("test"))
        self.assertTrue(self.passed().isdisjoint({"released-binaries", "programs"}))

    def test_other_suites_need_nothing_of_the_quick_build(self) -> None:
        self.empty_the_parts()
        self.assertIn("sim-test", self.suites_of("test-all", "SKIP_DAILY=1", "EXCEPT=slow-unit-test"))
        self.assertTrue(self.passed().isdisjoint({"test-build", "quick-programs"}))
        rest = self.suites_of("test-all", "EXCEPT=sim-test parity-test")
        self.assertFalse({"sim-search-test", "parity-test.daily"}.intersection(rest))

    def test_tests_reach_their_own_servers_beside_a_proxy(self) -> None:
        self.script(self.tree / "target/quick/cluster", 'echo "without proxy: $no_proxy $NO_PROXY"')
        self.empty_the_builds()
        self.assertEqual(self.make("client-test.daily", no_proxy="intranet"), 0, self.output)
        self.assertRegex(self.output, r"without proxy: (localhost,127\.0\.0\.1,\S+,intranet) \1\n")
        self.assertEqual(self.make("client-test.daily", no_proxy="*"), 0, self.output)
        self.assertIn("without proxy: * \n", self.output)

    def test_all_runs_each_suite_once_and_the_daily_tests_name_the_rest(self) -> None:
        self.empty_the_parts()
        daily = self.suites_of("test")
        left_out = re.findall(r"(?m)^LEFT OUT.*: (.*)", self.output)[0].split()
        self.assertCountEqual(self.suites_of("test-all", "SKIP_DAILY=1"), left_out)
        self.assertCountEqual(self.suites_of("test", "SHARD=1/1"), [*daily, *left_out])
        self.assertTrue(self.suites_of("test-long").isdisjoint([*daily, *left_out]))

    def test_runs_of_ci_together_have_all_suites_but_those_of_a_release(self) -> None:
        self.empty_the_parts()
        groups = [self.suites_of("test-group", f"CI_GROUP={number}") for number in ROTATING_GROUPS]
        always = self.suites_of("test-ci", "CI_GROUP=4") - groups[3]
        self.assertIn("make test-group CI_GROUP=4\n", self.output)
        self.assertLessEqual(set(IN_EVERY_RUN.split()), always)
        left_out = ["fuzz-test", "slow-unit-test"]
        rotating = [name for group in groups for name in group]
        self.assertCountEqual([*always - REPLACED, *rotating, *left_out], self.suites_of("test-all"))
        own = ["long-readme", "release-seeds", "upgrade-steps-test", "release-faults"]
        self.assertCountEqual([*rotating, *own], [*self.suites_of("test-release"), "runner-test"])

    def test_release_check_builds_first_begins_with_new_seeds_and_resumes(self) -> None:
        self.empty_the_parts()
        self.suites_of("test-release")
        builds, _, suites = self.output.partition("== long-readme starts")
        self.assertIn("== fault-programs has passed", builds)
        self.assertLessEqual(set(re.findall(r"(?m)^== (\S+) starts", builds)), set(BUILDS))
        events = re.findall(r"(?m)^== (\S+) (?:starts|has passed)", suites)
        self.assertEqual(events[:3], ["long-readme", "release-seeds", "release-seeds"])
        self.assertTrue(set(events).isdisjoint(BUILDS))
        (self.tree / "CONTRIBUTING.md").touch()
        repeated = self.suites_of("test-release", "SKIP_PASSED=1")
        self.assertEqual(
            repeated, {"packages-test", "second-month-test", "one-process-test", "site-test", "windows-check"}
        )

    def test_new_seeds_stay_until_they_have_passed(self) -> None:
        self.empty_the_builds()
        (self.bin / "rm").symlink_to(shutil.which("rm"))
        (self.tree / "target").mkdir()

        def seeds(status: int, *arguments: str) -> list[int]:
            self.script(self.bin / "cargo", f'[ "$1" != test ] || {{ echo "ran $FLOTILLA_SIM_SEED"; exit {status}; }}')
            self.assertEqual(self.make("release-seeds", *arguments), status, self.output)
            return [int(seed) for seed in re.findall(r"(?m)^ran (\d+)$", self.output)]

        [failed] = seeds(2)
        self.assertEqual(seeds(0, "SEED=7"), [7, 8, 9, 10, 11])
        self.assertEqual(seeds(0), list(range(failed, failed + 5)))
        self.assertNotEqual(seeds(0)[0], failed)

    def test_full_size_replaces_the_daily_one_unless_both_are_named(self) -> None:
        self.empty_the_parts()
        self.assertEqual(self.suites_of("test-ci", "CI_GROUP=1") & {"parity-test", *REPLACED}, {"parity-test"})
        both = {"parity-test", "parity-test.daily"}
        self.assertEqual(self.suites_of("test", f"PARTS={' '.join(both)}"), both)

    def test_shorter_commands_have_each_long_part_once(self) -> None:
        self.empty_the_parts()
        commands = ["test-seeds", "test-release", "test-release-long", "test-variants"]
        ran = [name for command in commands for name in self.suites_of(command) if "long" in name]
        self.assertCountEqual([*ran, "long-systems"], self.suites_of("test-long"))

    def test_other_systems_learn_at_once_what_to_run_instead(self) -> None:
        self.remove("python3")
        self.assertEqual(self.make("test", OS="Windows_NT"), 2)
        self.assertRegex(self.output, r"\A.*need Linux.*WSL 2.*cargo test.*\n\Z")
        self.script(self.bin / "uname", "echo Darwin")
        self.assertEqual(self.make("test"), 2)
        self.assertRegex(self.output, r"\A.*need Linux.*make smoke.*\n\Z")

    def test_named_suite_includes_its_daily_part(self) -> None:
        self.empty_the_parts()
        self.assertEqual(self.suites_of("test", "PARTS=push-test"), {"push-test", "push-test.daily"})
        self.assertEqual(self.suites_of("test", "PARTS=cluster-test.full"), {"cluster-test"})

    def test_suite_gets_its_variables_and_goes_on_after_a_failed_command(self) -> None:
        self.script(self.tree / "target/programs/cluster", 'echo "ran $*"; case "$*" in *raw/*) exit 1;; esac')
        for name in ("timers", "msgpack"):
            self.script(self.tree / "cluster-tests/js" / name / "settings.sh")
        self.empty_the_builds()
        self.assertEqual(self.make("client-test", "NODES=5"), 2)
        ran = re.findall(r"(?m)^ran --nodes 5 .* (\w+)/\S+$", self.output)
        self.assertEqual(ran, ["timers", "msgpack", "client", "raw", "grpc"])

    def test_mistyped_target_fails_before_anything_is_built(self) -> None:
        self.assertEqual(self.make("pusch-test"), 2)
        self.assertTrue(self.output.startswith("there is no command pusch-test. Did you mean push-test?"), self.output)
        self.assertEqual(self.make("push-test.long"), 2)
        self.assertNotIn("ran ", self.output)

    def test_cluster_and_help_need_no_python(self) -> None:
        self.remove("python3", "npm")
        self.script(self.tree / "target/quick/cluster", 'echo "ran cluster"')
        for name in ("local", "demo"):
            self.script(self.tree / f"deploy/{name}.toml")
        self.assertEqual(self.make("help"), 0, self.output)
        self.assertEqual(self.make("cluster"), 0, self.output)
        self.assertIn("ran cluster", self.output)

    def cargo_calls(self, *arguments: str) -> list[str]:
        """Goes on after the commands that fail because they have no program."""
        self.script(self.bin / "cargo", 'echo "cargo with $RUSTC_WORKSPACE_WRAPPER $*"')
        for name in ("flotilla", "cluster"):
            self.script(self.tree / "target/programs" / name, 'echo "ran $0"')
        self.make("--keep-going", *arguments)
        return re.findall(r"(?m)^cargo with (\S* (?:build|test) .*)", self.output)

    def test_cluster_and_daily_tests_share_one_build(self) -> None:
        self.empty_the_builds("web", "web-if-possible", "npm-packages")
        for target in ("cluster", "part-test", "rust-check", "unit-test", "differential-test"):
            calls = self.cargo_calls(target)
            self.assertTrue(calls, self.output)
            for call in calls:
                self.assertRegex(call, r"^\S+/clippy.sh \w+ --locked --profile quick --no-default-features", target)

    def test_ci_has_one_build_and_runs_all_unit_tests_on_it(self) -> None:
        self.empty_the_builds("web", "npm-packages", "quick-programs")
        calls = self.cargo_calls("PROFILE=dev", "rust-check", "unit-test", "differential-test")
        self.assertEqual({call.split()[0] for call in calls}, {f"{self.tree}/cluster-tests/runner/compile.sh"})
        self.assertIn("ran target/programs/cluster", self.output)
        self.assertNotRegex(self.output, "--profile quick|target/quick|--skip")


class Releases(Machine):
    def test_suite_starts_without_history_and_says_which_release_it_lacks(self) -> None:
        self.empty_the_builds("programs", "npm-packages")
        (self.tree / "cluster-tests/js").mkdir()
        self.assertEqual(self.make("parcels-test"), 0, self.output)
        self.assertRegex(self.output, rf"(?m)^skipped 'the release {RELEASES[-1]} .*Git history")
        self.assertIn("ran node --test", self.output)

    def test_shallow_clone_skips_too(self) -> None:
        (self.tree / ".git").mkdir()
        self.script(self.bin / "git", "exit 128")
        self.assertEqual(self.make("test", "PARTS=released-binaries"), 0, self.output)
        self.assertRegex(self.output, "SKIPPED in released-binaries: .*git fetch --unshallow")

    def test_ci_needs_the_last_release_and_no_other(self) -> None:
        for variables in ({"CI": "true"}, {"FLOTILLA_REQUIRE_RELEASES": "1"}):
            self.assertEqual(self.make("released-binaries", **variables), 2)
            self.assertIn(f"the release {RELEASES[-1]} cannot be built", self.output)
        program = self.tree / "target/released" / RELEASES[-1] / "flotilla"
        self.script(program)
        self.assertEqual(self.make("released-binaries", CI="true"), 0)
        self.assertEqual(self.output, f"{program}\n")
