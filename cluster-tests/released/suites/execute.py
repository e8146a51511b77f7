"""Runs one test file of a release, with its cluster, its deadline and its log."""

import contextlib
import os
import re
import signal
import subprocess
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path
from string import Template

from plan import HERE, NODE_SETTINGS, ROOT, Job
from results import Result, from_output, from_reporter

WEB = ROOT / "node/web/node_modules"
SWITCH = "FLOTILLA_COMPATIBILITY"
# As in the Makefiles: no node is declared dead when the machine stalls briefly.
CALM = {"FLOTILLA_CLUSTER__LEASE": "20s", "FLOTILLA_RAFT__PROPOSE_TIMEOUT": "20s"}
# These variables would change what the released tests do.
FOREIGN = re.compile(r"FLOTILLA_.*|UPDATE_.*|SETUP|SEED|FAULTS|MINUTES|FORCE_COLOR")


def node_test(file: str, report: Path, tests: list[str]) -> list[str]:
    """With `tests`, only these and their groups run, and their processes get the switch."""
    command = ["node", "--test", "--test-reporter=spec", "--test-reporter-destination=stdout"]
    command += [f"--test-reporter={HERE}/reporter.mjs", f"--test-reporter-destination={report}"]
    command += [f"--test-name-pattern=^{re.escape(name)}$" for test in tests for name in test.split(" > ")]
    if tests:
        command.append(f"--import={HERE}/compatibility.mjs")
    return [*command, file]


@dataclass
class Executor:
    output: Path
    programs: Path
    deadline_seconds: float
    interrupted: threading.Event = field(default_factory=threading.Event)

    def tree(self, release: str) -> Path:
        return self.output / "trees" / release

    def folder(self, job: Job) -> Path:
        return self.output / job.releases[-1] / job.suite.name / "-".join(Path(job.file).parts[-2:])

    def environment(self) -> dict[str, str]:
        own = {"FLOTILLA_BIN": self.programs / "flotilla", "PROGRAMS": self.programs, "OUTPUT": self.output, "WEB": WEB}
        kept = {name: value for name, value in os.environ.items() if not FOREIGN.fullmatch(name)}
        return kept | {name: str(path) for name, path in own.items()} | {"NO_COLOR": "1"}

    def run(self, job: Job) -> list[Result]:
        return self._run(job, self.folder(job), self.environment(), [])

    def run_with_switch(self, job: Job, tests: list[str]) -> list[Result]:
        env = self.environment() | {SWITCH: job.releases[-1]}
        return self._run(job, self.folder(job) / "compatibility", env, tests)

    def _run(self, job: Job, folder: Path, env: dict[str, str], tests: list[str]) -> list[Result]:
        suite, tree = job.suite, self.tree(job.releases[-1])
        folder.mkdir(parents=True, exist_ok=True)
        log, report = folder / "log", folder / "results.jsonl"
        report.touch()
        env |= {name: Template(value).substitute(env) for name, value in suite.env.items()} | {"FILE": job.file}
        command = ["bash", "-c", suite.command] if suite.command else node_test(str(tree / job.file), report, tests)
        # npm runs the suites in the folder of their package.
        package = "workers" if job.file.startswith("workers/") else "cluster-tests/js"
        if suite.nodes:
            env |= CALM
            cluster = [f"{self.programs}/cluster", "--nodes=3", f"--flotilla={self.programs / suite.nodes}"]
            cluster += [f"--config={tree / NODE_SETTINGS}", f"--client-dir={WEB}/socket.io-client/dist"]
            # Without the variable, `cluster` would give the nodes the newest value.
            if SWITCH not in env:
                cluster = ["env", f"{SWITCH}=", *cluster]
                command = ["env", "-u", SWITCH, *command]
            command = [*cluster, f"--dir={folder}/nodes", "--exec", *command]
        if suite.settings:
            command = ["bash", "-c", '. "$0" && exec "$@"', str(tree / suite.settings), *command]
        status = self.call(command, tree if suite.command else tree / package, env, log)

        results = from_output(log.read_text(errors="replace")) if suite.command else from_reporter(report.read_text())
        has_failures = any(result.status == "failed" for result in results)
        if status is None:
            results.append(Result("(the file)", "failed", f"it has not ended within {self.deadline_seconds:g} s"))
        elif not results or status != int(has_failures):
            results.append(Result("(the file)", "failed", f"exit code {status} after {len(results)} tests"))
        return results

    def call(self, command: list[str], cwd: Path, env: dict[str, str], log: Path) -> int | None:
        """Returns the exit code, or None at the deadline. Ends the whole process group."""
        with log.open("w") as file:
            process = subprocess.Popen(
                command, cwd=cwd, env=env, stdin=subprocess.DEVNULL, stdout=file, stderr=file, process_group=0
            )
        deadline = time.monotonic() + self.deadline_seconds
        try:
            while process.poll() is None and time.monotonic() < deadline:
                if self.interrupted.wait(0.1):
                    raise KeyboardInterrupt
            return process.returncode
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
