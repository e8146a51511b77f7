#!/usr/bin/env python3
"""Runs the builds and suites of parts.toml side by side, and prints a summary. It calls make only for the builds.

A part that fails, or that lacks a tool, stops only the parts that need it. Its output is printed when it ends.
"""

import argparse
import contextlib
import difflib
import hashlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
import tomllib
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from fnmatch import fnmatch
from pathlib import Path
from typing import Any, NoReturn

import tools
from project_files import git, is_clone, project_files

LOGS = Path("target/parts")
# Where the runners of Rust, Node.js, pytest and unittest begin to tell of the tests that have failed.
FAILURES = re.compile(r"^(failures:|✖ failing tests:|=+ FAILURES =+)$|^(FAIL|ERROR): \w+ \(", re.MULTILINE)
# How Node.js, unittest and Rust report a skipped test.
SKIPPED_TEST = re.compile(r"^\s*\N{SMALL HYPHEN-MINUS} |(^|\.\.\. )skipped ['\"]|^test .* \.\.\. ignored")
# Tests that a filter leaves out, those that another test runs, and code in the docs that is no test.
NOT_MISSING = re.compile(r"(test name does not match pattern|` runs it|\(line \d+\) \.\.\. ignored)$")
# Precedes the reason in such a report.
SKIPPED_NAME = re.compile(r"^.*?( # |ignored, |skipped ['\"](\S+::\S+ )?)")
SEED = re.compile(r"SEED=\[?\d")
# The part that installs packages of the system. It runs only if one is missing, and root can install it.
INSTALLER = "tools"
SIZES = ("daily", "full", "long")
MAKE = ["make", "--no-print-directory"]
BASH = ["bash", "-O", "extglob", "-uo", "pipefail", "-c"]
COMMANDS = Path(__file__).with_name("commands.sh")
ROTATING_GROUPS = ("1", "2", "3", "4", "5", "6", "7")
# With more cores, the longest suite decides how long a run takes.
MAX_CORES = 8
POLL_SECONDS = 0.05
EXCERPT_LINES = 15
EXCERPT_WIDTH = 200


@dataclass
class Part:
    """parts.toml explains the fields."""

    name: str
    tier: str = "full"
    group: str = "always"
    cpu: int | None = None
    help: str | None = None
    run: list[str] = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)
    includes: list[str] = field(default_factory=list)
    replaces: list[str] = field(default_factory=list)
    needs: list[str] = field(default_factory=list)
    tools: list[str] = field(default_factory=list)
    takes: dict[str, int] = field(default_factory=dict)
    background: bool = False
    alone: bool = False
    complete_in_ci: bool = False
    minutes: float | None = None
    paths: list[str] = field(default_factory=list)
    markdown: list[str] = field(default_factory=lambda: ["*"])

    @property
    def deadline_minutes(self) -> float:
        return self.minutes or (120 if self.background else 30)

    @property
    def log(self) -> Path:
        return LOGS / f"{self.name}.log"

    def excess(self, cpu_seconds: float) -> int:
        """The CPU seconds above the usual ones."""
        return 0 if self.cpu is None else max(0, round(cpu_seconds) - self.cpu)

    def reads(self, path: str) -> bool:
        """Whether a change of this file can change the part's result."""
        return not path.endswith(".md") or any(fnmatch(path, pattern) for pattern in self.markdown)

    def script(self) -> str:
        """A script for Bash that runs all commands, and fails if one of them does."""
        is_quick = self.tier == "daily" and os.environ.get("PROFILE") != "dev"
        programs = os.environ.get("PROGRAMS") or ("target/quick" if is_quick else "target/programs")
        lines = [f". {shlex.quote(str(COMMANDS))}", f"part={self.name} programs={shlex.quote(programs)} failed=0"]
        if self.tier == "long":
            lines.append("long_minutes=${MINUTES:-180}; export MINUTES=")
        # Tests handle Ctrl-C and exit as usual. Without the trap, Bash would start the next command.
        lines += ["trap 'exit 130' INT", *(f"( {command} ) || failed=1" for command in self.run), "exit $failed"]
        return "\n".join(lines)

    def excludes(self, other: "Part") -> bool:
        """Whether this part runs alone, and the other one would disturb it. A part without `run` is a build."""
        return (self.alone or self.tier == "long") and not (other.background and other.run)

    def excerpt(self) -> list[str]:
        """The lines of the log that name the first failed test and its reason, or else the last ones."""
        text = self.log.read_text(errors="replace")
        found = FAILURES.search(text)
        lines = [line[:EXCERPT_WIDTH] for line in text[found.start() if found else 0 :].split("\n") if line.strip()]
        return lines[:EXCERPT_LINES] if found else lines[-EXCERPT_LINES:]

    def lines_with(self, pattern: re.Pattern[str]) -> list[str]:
        lines = self.log.read_text(errors="replace").split("\n")
        return list(dict.fromkeys(line.strip() for line in lines if pattern.search(line)))

    def skipped_tests(self) -> list[str]:
        return [line for line in self.lines_with(SKIPPED_TEST) if not NOT_MISSING.search(line)]

    @property
    def stamp(self) -> Path:
        """Has the digest of the files on which the part has passed."""
        return LOGS / f"{self.name}.passed"


@dataclass
class Running:
    part: Part
    process: subprocess.Popen[bytes]
    started: float


def sizes_of(name: str, entry: dict[str, Any]) -> list[Part]:
    """The parts of a suite. The one with the suite's own commands has the suite's name."""
    if "daily" in entry or "full" in entry:
        entry = {"takes": {"suite": 1, "heavy": 1}} | entry
    own: dict[str, Any] = {"tier": "named"} | {key: value for key, value in entry.items() if key not in SIZES}
    inherited = {key: entry[key] for key in ("needs", "tools", "takes", "markdown") if key in entry}
    others = []
    for size in filter(entry.__contains__, SIZES):
        fields = {"tier": size} | entry[size]
        if "run" in fields:
            others.append(Part(f"{name}.{size}", **({"needs": ["programs"]} if size == "long" else inherited) | fields))
        else:
            own |= fields
    # The daily size starts first, because it is short.
    return sorted([Part(name, **own), *others], key=lambda part: part.tier != "daily")


def read_parts(table: dict[str, Any]) -> tuple[dict[str, Part], dict[str, str]]:
    """Returns the parts, and the suite for each `NAME.SIZE` that runs the suite's own commands."""
    parts = [Part(name, **fields) for name, fields in table["builds"].items()]
    parts += [part for name, entry in table["suites"].items() for part in sizes_of(name, entry)]
    sizes = {f"{part.name}.{part.tier}": part.name for part in parts if part.help and part.tier in SIZES}
    return {part.name: part for part in parts}, sizes


def descendants(root: int) -> list[int]:
    """The processes below `root`. Empty on a system without /proc."""
    parents = {}
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError, IndexError):
            parents[int(folder.name)] = int((folder / "stat").read_bytes().rpartition(b") ")[2].split()[1])
    found = [root]
    for pid in found:
        found += [child for child, parent in parents.items() if parent == pid]
    return found[1:]


def kill_part(leader: int) -> None:
    """Kills the process group of a part. Also kills its nodes and workers, which have groups of their own."""
    for target in (-leader, *descendants(leader)):
        with contextlib.suppress(ProcessLookupError):
            os.kill(target, signal.SIGKILL)


def is_ci() -> bool:
    return bool(os.environ.get("CI"))


def count_slots(per_core: dict[str, float], suites: int | None) -> dict[str, int]:
    cores = len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1
    slots = {kind: max(1, int(share * min(cores, MAX_CORES))) for kind, share in per_core.items()}
    return slots | ({"suite": suites, "heavy": suites} if suites else {})


def file_digests() -> dict[str, str]:
    """For each file of the project, a digest of its path, its mode and its content."""
    digests = {}
    for path in project_files():
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):
            header = f"{path}\0{os.access(path, os.X_OK)}\0".encode()
            digests[path] = hashlib.sha256(header + Path(path).read_bytes()).hexdigest()
    return digests


def digest_of(strings: Iterable[str]) -> str:
    return hashlib.sha256("\0".join(strings).encode()).hexdigest()


def changed_paths(since: str) -> list[str]:
    changed = git("diff", "-z", "--name-only", "--no-renames", since, "--")
    return changed + git("ls-files", "-z", "--others", "--exclude-standard")


def with_needs(parts: dict[str, Part], names: list[str]) -> set[str]:
    return set(names).union(*(with_needs(parts, parts[name].needs) for name in names))


def with_includes(parts: dict[str, Part], names: list[str]) -> list[str]:
    return list(dict.fromkeys(each for name in names for each in [*parts[name].includes, name]))


def with_portions(parts: dict[str, Part], names: list[str]) -> set[str]:
    """Adds the parts that run a portion of these suites, except for those of `make test`."""
    portions = [*with_includes(parts, names), *(f"{name}.daily" for name in names)]
    return {*names, *(name for name in portions if name in parts and parts[name].tier != "daily")}


def without_replaced(parts: dict[str, Part], names: list[str]) -> list[str]:
    replaced = {each for name in names for each in parts[name].replaces}
    return [name for name in names if name not in replaced]


def tools_of(parts: dict[str, Part], names: list[str]) -> set[str]:
    return {tool for name in with_needs(parts, names) for tool in parts[name].tools}


def provide_tools(table: Path, names: set[str]) -> int:
    """Installs the missing tools if it may, and names the others. Returns the exit code."""
    missing = tools.find_missing(table, names)
    if installable := tools.installable(missing):
        tools.install(installable)
        missing = tools.find_missing(table, names)
    if missing:
        print(tools.advice(missing), file=sys.stderr)
    return 1 if missing else 0


def run_directly(parts: dict[str, Part], name: str) -> NoReturn:
    """Becomes a shell that runs a suite after its builds. So the suite has the terminal and its signals."""
    suites = [parts[each] for each in with_includes(parts, [name])]
    builds = " ".join(need for suite in reversed(suites) for need in suite.needs)
    commands = [[*MAKE, f"--old-file={INSTALLER}", "needed-builds", f"NEEDED_BUILDS={builds}"]] if builds else []
    commands += [[*BASH, suite.script()] for suite in suites]
    # Python ignores this signal, and the suite would inherit that.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    os.execvpe("bash", [*BASH, " && ".join(map(shlex.join, commands))], parts[name].env | os.environ)


def print_suites(table: dict[str, Any]) -> None:
    print("\nSuites, with their sizes. `make NAME.long` runs that size")
    for name, entry in sorted(table["suites"].items()):
        sizes = ", ".join(size for size in SIZES if size in entry)
        print(f"  make {name:22} {entry['help']}", *([f"[{sizes}]"] if sizes else []))


def shard(parts: dict[str, Part], names: list[str], number: int, count: int) -> list[str]:
    """Distributes the parts in turn, except those that run anyway because another part needs them."""
    needed = with_needs(parts, [need for name in names for need in parts[name].needs])
    return [name for name in names if name not in needed][number - 1 :: count]


def stages(due: list[Part], first: list[str]) -> list[list[Part]]:
    """A stage begins when the one before it has ended. The last one has all parts."""
    if not first:
        return [list(due)]
    builds = [part for part in due if not part.run]
    return [builds, *([part] for name in first for part in due if part.name == name), list(due)]


def parse_shard(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"(\d+)/(\d+)", text)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise argparse.ArgumentTypeError(f"{text} is no shard. Write 2/4 for the second of four")
    return int(found[1]), int(found[2])


def parse_rotation(text: str) -> str:
    """Without a number, the commit selects the group. In an archive, the files do."""
    if text in ROTATING_GROUPS:
        return text
    if text:
        raise argparse.ArgumentTypeError(
            f"there is no group {text}. Set CI_GROUP to one of {', '.join(ROTATING_GROUPS)}"
        )
    digest = git("rev-parse", "HEAD")[0] if is_clone() else digest_of(file_digests().values())
    return ROTATING_GROUPS[int(digest, 16) % len(ROTATING_GROUPS)]


def format_times(seconds: float, cpu: float, excess: int, start: float | None, name: str) -> str:
    cells = [" " * 8 if value is None else f"{value:6.0f} s" for value in (seconds, cpu, excess or None, start)]
    return "  ".join([*cells, name])


class Run:
    def __init__(self, parts: dict[str, Part], slots: dict[str, int], variant: str, has_deadlines: bool) -> None:
        self.parts = parts
        self.slots = slots
        self.variant = variant
        self.has_deadlines = has_deadlines
        self.must_be_complete = is_ci()
        self.files = file_digests()
        self.started = time.monotonic()
        self.running: dict[int, Running] = {}
        self.passed: list[str] = []
        self.failed: list[str] = []
        self.timed_out: list[str] = []
        self.skipped: list[str] = []
        self.missing: list[tools.Tool] = []
        self.installed_for: list[str] = []
        self.times: list[str] = []
        self.cpu_seconds = 0.0
        self.excess_seconds = 0

    def input_digest(self, part: Part, files: dict[str, str]) -> str:
        return digest_of([self.variant, *(digest for path, digest in files.items() if part.reads(path))])

    def has_passed_before(self, name: str) -> bool:
        part = self.parts[name]
        return part.stamp.exists() and part.stamp.read_text() == self.input_digest(part, self.files)

    def choose(self, wanted: list[str], skips_passed: bool) -> list[Part]:
        """The parts to run, in the order of the table. A build runs again whenever a part needs it."""
        due = with_needs(self.parts, [name for name in wanted if not (skips_passed and self.has_passed_before(name))])
        self.skipped = [name for name in wanted if name not in due]
        return [part for part in self.parts.values() if part.name in due]

    def check_tools(self, table: Path, due: list[Part]) -> list[Part]:
        """Returns the parts to run. These include the installer, if a part has to wait for it."""
        missing = tools.find_missing(table, (tool for part in due for tool in part.tools))
        installable = tools.installable(missing)
        self.missing = [tool for tool in missing if tool not in installable]
        if self.missing:
            blocked = [part.name for part in due if self.lacking(part)]
            print(f"{tools.advice(self.missing)}\nThese parts cannot run: {' '.join(blocked)}\n", flush=True)
        for part in due:
            if any(tool.name in part.tools for tool in installable) and not self.lacking(part):
                part.needs.append(INSTALLER)
                self.installed_for.append(part.name)
        if not self.installed_for:
            return due
        self.parts[INSTALLER] = Part(INSTALLER)
        return [self.parts[INSTALLER], *due]

    def lacking(self, part: Part) -> list[str]:
        return [tool.name for tool in self.missing if tool.name in tools_of(self.parts, [part.name])]

    def can_start(self, part: Part) -> bool:
        taken = sum((Counter(each.part.takes) for each in self.running.values()), Counter[str]())
        # A part that takes more slots than there are gets all of them.
        fits = all(taken[kind] == 0 or taken[kind] + count <= self.slots[kind] for kind, count in part.takes.items())
        if any(part.excludes(each.part) or each.part.excludes(part) for each in self.running.values()):
            return False
        return fits and all(name in self.passed for name in part.needs) and not self.lacking(part)

    def start(self, part: Part) -> None:
        print(f"== {part.name} starts; its output is in {part.log}", flush=True)
        part.stamp.unlink(missing_ok=True)
        # These have just been made. To make them again would wait for cargo, and replace programs that are in use.
        made = [f"--old-file={name}" for name in sorted(with_needs(self.parts, part.needs))]
        if part.name == INSTALLER:
            options = [f"PARTS={' '.join(self.installed_for)}"]
        else:
            options = [*made, f"--old-file={INSTALLER}"]
        priority = ["nice", "-n", "19"] if part.background else []
        command = priority + ([*BASH, part.script()] if part.run else [*MAKE, *options, part.name])
        with part.log.open("w") as log:
            # A process group, but no session: Linux would share the processor evenly among sessions.
            process = subprocess.Popen(
                command, env=part.env | os.environ, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )
        self.running[process.pid] = Running(part, process, time.monotonic())

    def kill_overdue(self) -> None:
        for pid, each in self.running.items():
            is_overdue = time.monotonic() - each.started > 60 * each.part.deadline_minutes
            if self.has_deadlines and is_overdue and each.part.name not in self.timed_out:
                self.timed_out.append(each.part.name)
                kill_part(pid)
                with each.part.log.open("a") as log:
                    print(f"\nkilled at the deadline of {each.part.deadline_minutes} minutes", file=log)

    def wait_for_one(self) -> None:
        while (waited := os.wait4(-1, os.WNOHANG))[0] == 0:
            self.kill_overdue()
            time.sleep(POLL_SECONDS)
        pid, status, usage = waited
        ended = self.running.pop(pid)
        ended.process.returncode = os.waitstatus_to_exitcode(status)
        part, seconds, cpu = ended.part, time.monotonic() - ended.started, usage.ru_utime + usage.ru_stime
        self.cpu_seconds += cpu
        self.excess_seconds += part.excess(cpu)
        self.times.append(format_times(seconds, cpu, part.excess(cpu), ended.started - self.started, part.name))
        if status == 0 and part.complete_in_ci and self.must_be_complete and (skipped := part.skipped_tests()):
            status = 1
            with part.log.open("a") as log:
                print("\nin CI, this part must skip no test:", *skipped, sep="\n", file=log)
        (self.passed if status == 0 else self.failed).append(part.name)
        print(f"\n== {part.name} has {'passed' if status == 0 else 'FAILED'} after {seconds:.0f} s")
        print(part.log.read_text(errors="replace"), flush=True)
        # If a file has changed meanwhile, it is unknown which tree was tested.
        digest = self.input_digest(part, self.files)
        if status == 0 and not part.skipped_tests() and digest == self.input_digest(part, file_digests()):
            part.stamp.write_text(digest)

    def run(self, waiting: list[Part], stage: list[Part]) -> None:
        """Runs the waiting parts of the stage. Leaves in `waiting` what could not start."""
        while True:
            for part in list(waiting):
                if part in stage and self.can_start(part):
                    waiting.remove(part)
                    self.start(part)
            if not self.running:
                return
            self.wait_for_one()

    def interrupt(self) -> None:
        for pid in self.running:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(pid, signal.SIGTERM)
        while self.running:
            self.wait_for_one()

    def print_summary(self, not_run: list[Part]) -> None:
        print(f"== parts ==\n{'time':>8}  {'CPU':>8}  {'excess':>8}  {'start':>8}", *self.times, sep="\n")
        print(format_times(time.monotonic() - self.started, self.cpu_seconds, self.excess_seconds, None, "in all"))
        if self.skipped:
            print(f"SKIPPED, passed on this tree before: {' '.join(self.skipped)}")
        for name in self.passed + self.failed:
            reasons = Counter(SKIPPED_NAME.sub("", line).rstrip("'\"") for line in self.parts[name].skipped_tests())
            for reason, count in reasons.items():
                print(f"SKIPPED in {name}: {f'{count} tests: ' if count > 1 else ''}{reason}")
        for name in self.timed_out:
            minutes = self.parts[name].deadline_minutes
            print(f"TIMED OUT: {name} was killed after {minutes} minutes. On a very slow machine, set DEADLINES=0")
        for name in self.failed:
            command = " ".join(["make", name, *map(shlex.quote, shlex.split(self.variant))])
            print(f"FAILED: {name}. Its output is in {self.parts[name].log}. Repeat it with: {command}")
            excerpt = self.parts[name].excerpt()
            seeds = [line[:EXCERPT_WIDTH] for line in self.parts[name].lines_with(SEED) if line not in excerpt]
            print(*(f"    {line}" for line in excerpt + seeds[:EXCERPT_LINES]), sep="\n")
        for part in not_run:
            causes = self.lacking(part) + sorted(with_needs(self.parts, part.needs).intersection(self.failed))
            print(f"NOT RUN: {part.name}" + (f", which needs {' and '.join(causes)}" if causes else ""))
        if self.missing:
            print(tools.advice(self.missing))


def print_advice(parts: dict[str, Part], done: list[str], since: str) -> None:
    if not is_clone() or not shutil.which("git"):
        print("Without Git, it is unknown which further suites the changes need. `make test-all` runs all of them.")
        return
    try:
        changed = changed_paths(since)
    except subprocess.CalledProcessError as error:
        print(f"Git cannot tell what has changed since {since}: {error.stderr.strip()}")
        return
    others = [part for part in parts.values() if part.name not in done]
    needed = [part.name for part in others if any(fnmatch(path, each) for each in part.paths for path in changed)]
    due = [part for part in others if part.name in with_needs(parts, with_includes(parts, needed))]
    if rotating := [part.name for part in due if part.group != "always" and part.name in with_includes(parts, needed)]:
        print(f"These parts rotate, so CI may not run them on your commit: {' '.join(rotating)}")
    if needed:
        suites = sum(part.cpu or 0 for part in due if part.run)
        builds = sum(part.cpu or 0 for part in due if not part.run)
        print(f"The further suites take about {suites:,} CPU seconds, and their builds up to {builds:,} more.")
    advice = f'also need: make test PARTS="{" ".join(needed)}"' if needed else "need no further suite."
    print(f"The changes since {since} {advice}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", help="by default those of the tiers")
    parser.add_argument("--tiers", default="daily,full", help="daily, full, long or named, with commas")
    parser.add_argument("--groups", help="only these groups of the tiers, with commas")
    parser.add_argument("--rotate", type=parse_rotation, help="a further group. If empty, the commit selects it")
    parser.add_argument("--except", dest="excepted", action="append", default=[], help="a part to leave out")
    parser.add_argument("--first", action="append", default=[], help="runs it after all builds, before other suites")
    parser.add_argument("--direct", metavar="SUITE", help="runs it in the terminal, if `parts` also have their tools")
    parser.add_argument("--list", action="store_true", help="only prints the suites")
    parser.add_argument("--table", type=Path, default=Path(__file__).with_name("parts.toml"))
    parser.add_argument("--suites", type=int, help="how many suites may run at once")
    parser.add_argument("--tools", action="store_true", help="only installs or names the missing tools of the parts")
    parser.add_argument("--skip-passed", action="store_true", help="skips what has passed on this tree, but not in CI")
    parser.add_argument("--complete", action="store_true", help="as in CI, some parts fail if they skip a test")
    parser.add_argument("--shard", type=parse_shard, help="2/4 runs the second quarter of the parts")
    parser.add_argument("--no-deadlines", action="store_true", help="lets each part run as long as it takes")
    parser.add_argument("--variant", default="", help="the variables of make that change what the parts test")
    parser.add_argument("--advise", metavar="COMMIT", help="names the further parts that the changes since then need")
    options = parser.parse_args()

    table = tomllib.loads(options.table.read_text())
    if options.list:
        print_suites(table)
        return 0
    parts, sizes = read_parts(table)
    names = [sizes.get(name, name) for name in options.parts]
    excepted = [sizes.get(name, name) for name in options.excepted]
    unknown = [name for name in names + excepted + options.first if name not in parts]
    tools_table = options.table.with_name("tools.toml")
    direct = sizes.get(options.direct, options.direct)
    if direct and not (direct in parts and parts[direct].run):
        close = difflib.get_close_matches(direct, parts, n=1, cutoff=0.8)
        similar = f"Did you mean {close[0]}? " if close else ""
        parser.exit(2, f"there is no command {direct}. {similar}`make help ALL=1` lists all commands\n")
    if options.tools or direct:
        # A target that is no part, such as `setup`, needs the tools of `make test-all`.
        usual = [name for name, part in parts.items() if part.tier in ("daily", "full")]
        goals = (usual if unknown or not (names or direct) else names) + ([direct] if direct else [])
        status = provide_tools(tools_table, tools_of(parts, goals))
        return run_directly(parts, direct) if direct and status == 0 else status
    if unknown:
        parser.error(f"there is no part {' '.join(unknown)}. The parts are: {' '.join(parts)}")
    slots = count_slots(table["slots-per-core"], options.suites)

    LOGS.mkdir(parents=True, exist_ok=True)
    run = Run(parts, slots, options.variant, has_deadlines=not options.no_deadlines)
    run.must_be_complete |= options.complete
    named = with_includes(parts, names)
    wanted = named or [name for name, part in parts.items() if part.tier in options.tiers.split(",")]
    if options.groups is not None and not named:
        wanted = [name for name in wanted if parts[name].group in [*options.groups.split(","), options.rotate]]
    wanted = [name for name in wanted if name not in with_portions(parts, excepted)]
    if not named:
        wanted = without_replaced(parts, wanted)
    if options.shard:
        wanted = shard(parts, wanted, *options.shard)
    waiting = run.check_tools(tools_table, run.choose(wanted, options.skip_passed and not is_ci()))
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        for stage in stages(waiting, options.first):
            run.run(waiting, stage)
    except KeyboardInterrupt:
        run.interrupt()
    run.print_summary(waiting)
    if options.tiers == "daily" and not named:
        full = [part for part in parts.values() if part.tier == "full"]
        left_out = [part.name for part in full if part.run or part.name.endswith("-check")]
        print(f"LEFT OUT, and run by `make test-all`: {' '.join(without_replaced(parts, left_out))}")
    if options.rotate and not named:
        rotating = [name for name in wanted if parts[name].group == options.rotate]
        print(f"GROUP {options.rotate} of {len(ROTATING_GROUPS)}: {' '.join(rotating)}")
        print(f"Repeat the group with: make test-group CI_GROUP={options.rotate}")
    if options.advise:
        print_advice(parts, run.passed + run.failed, options.advise)
    return 1 if run.failed or waiting else 0


if __name__ == "__main__":
    sys.exit(main())
