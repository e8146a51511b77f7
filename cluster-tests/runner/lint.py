#!/usr/bin/env python3
"""Runs the linters, formatters and type checkers on all JavaScript, Python and shell files of the project.

lint-exceptions.toml lists the files that a tool leaves out. Tests need no types.
"""

import argparse
import os
import re
import subprocess
import sys
import tomllib
from collections import defaultdict
from fnmatch import fnmatch
from pathlib import Path

from project_files import project_files

ROOT = Path(__file__).resolve().parents[2]
EXCEPTIONS = "cluster-tests/runner/lint-exceptions.toml"
NPM_TOOLS = ROOT / "workers/node_modules/.bin"
PIP_TOOLS = ROOT / "workers/.venv/bin"

JAVASCRIPT = (".js", ".mjs", ".cjs")
TYPESCRIPT = (".ts", ".mts", ".cts", ".tsx")
INTERPRETERS = {"sh": ".sh", "bash": ".sh", "python3": ".py", "node": ".js"}
TESTS = [
    "*.test.*",
    "*_test.py",
    "*/test/*",
    "*/tests/*",
    "cluster-tests/*js",
    "cluster-tests/js/*",
    "cluster-tests/py/*",
    "cluster-tests/deploy/*",
]
# For a source file that no tsconfig.json includes.
TSC_OPTIONS = ["--noEmit", "--strict", "--allowJs", "--checkJs", "--module", "nodenext", "--types", "node"]


def suffix_of(name: str) -> str:
    """A script without a suffix gets that of the interpreter in its first line."""
    path = Path(name)
    if path.suffix:
        return path.suffix
    with path.open("rb") as file:
        found = re.match(rb"#!\S*/(?:env +)?(\w+)", file.readline(100))
    return INTERPRETERS.get(found[1].decode(), "") if found else ""


def is_test(name: str) -> bool:
    return any(fnmatch(name, pattern) for pattern in TESTS)


def cache_options(tool: str) -> list[str]:
    """With these, ESLint and Prettier skip a file that has passed with the same content and settings."""
    return ["--cache", "--cache-strategy", "content", "--cache-location", f"target/lint-cache/{tool}.json"]


class Linter:
    def __init__(self, files: list[str], fixes: bool) -> None:
        self.files = files
        self.fixes = fixes
        self.exceptions: dict[str, list[str]] = tomllib.loads(Path(EXCEPTIONS).read_text())
        self.failed: list[str] = []

    def select(self, tool: str, *suffixes: str) -> list[str]:
        excepted = self.exceptions.get(tool, [])
        return [name for name in self.files if suffix_of(name) in suffixes and name not in excepted]

    def run(self, command: list[str | Path], files: list[str], folder: str = "workers") -> None:
        """Most tools run in workers/, which has their settings."""
        if not files:
            return
        paths = [os.path.join(".", os.path.relpath(name, folder)) for name in files]
        if subprocess.run([*command, *paths], cwd=folder, check=False).returncode != 0:
            self.failed.append(Path(command[0]).name)

    def lint_js(self) -> None:
        eslint = ["--config", "workers/eslint.config.mjs", "--max-warnings", "0", *(["--fix"] if self.fixes else [])]
        eslint += cache_options("eslint")
        self.run([NPM_TOOLS / "eslint", *eslint], self.select("eslint", *JAVASCRIPT, *TYPESCRIPT), folder=".")
        prettier = ["--config", "workers/package.json", "--log-level", "warn", "--write" if self.fixes else "--check"]
        prettier += cache_options("prettier")
        self.run([NPM_TOOLS / "prettier", *prettier], self.select("prettier", *JAVASCRIPT, *TYPESCRIPT), folder=".")

    def lint_python(self) -> None:
        ruff = PIP_TOOLS / "ruff"
        options = ["--quiet", "--config", "ruff.toml"]
        checked = self.select("ruff-check", ".py", ".pyi")
        if self.fixes:
            self.run([ruff, "check", *options, "--fix-only"], checked)
        formatted = self.select("ruff-format", ".py", ".pyi")
        self.run([ruff, "format", *options, *([] if self.fixes else ["--check"])], formatted)
        self.run([ruff, "check", *options], checked)

    def lint_shell(self) -> None:
        self.run(["shellcheck"], self.select("shellcheck", ".sh", ".bash"), folder=".")

    def check_js_types(self) -> None:
        included = set()
        for project in self.files:
            if not fnmatch(Path(project).name, "tsconfig*.json") or is_test(project):
                continue
            command: list[str | Path] = [NPM_TOOLS / "tsc", "--listFiles", "--project", os.path.abspath(project)]
            done = subprocess.run(command, cwd="workers", stdout=subprocess.PIPE, text=True, check=False)
            lines = done.stdout.splitlines()
            included |= {os.path.relpath(line) for line in lines if os.path.isabs(line)}
            if done.returncode != 0:
                print(*(line for line in lines if not os.path.isabs(line)), sep="\n", flush=True)
                self.failed.append("tsc")
        sources = [name for name in self.select("tsc", *JAVASCRIPT, *TYPESCRIPT) if not is_test(name)]
        others = [name for name in sources if name not in included]
        self.run([NPM_TOOLS / "tsc", "--ignoreConfig", *TSC_OPTIONS], others)

    def check_python_types(self) -> None:
        # Scripts of different programs can have the same name, and mypy refuses those in one run.
        programs = defaultdict(list)
        for name in self.select("mypy", ".py"):
            if not is_test(name):
                folders = Path(name).parts[:-1]
                programs[folders[: 2 if name.startswith("cluster-tests/") else 1]].append(name)
        for files in programs.values():
            self.run([PIP_TOOLS / "mypy", "--strict", "--no-error-summary"], files)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("paths", nargs="*", help="only these files and folders, and without the type checkers")
    parser.add_argument("--language", choices=["js", "python", "shell"], help="by default all")
    parser.add_argument("--fix", action="store_true", help="formats the files, and fixes what the linters can")
    parser.add_argument("--root", type=Path, default=ROOT, help="the folder of the project")
    options = parser.parse_args()

    paths = [Path(os.path.relpath(Path(path).resolve(), options.root.resolve())) for path in options.paths]
    os.chdir(options.root)
    if unknown := [str(path) for path in paths if not path.exists() or path.is_relative_to("..")]:
        parser.error(f"the project has no file {' '.join(unknown)}")
    files = [name for name in project_files() if not paths or any(map(Path(name).is_relative_to, paths))]

    os.environ["MYPYPATH"] = str(ROOT / "workers/python")
    linter = Linter(files, options.fix)
    steps = {
        "js": [linter.lint_js, *([] if paths else [linter.check_js_types])],
        "python": [linter.lint_python, *([] if paths else [linter.check_python_types])],
        "shell": [linter.lint_shell],
    }
    try:
        for language in [options.language] if options.language else steps:
            for step in steps[language]:
                step()
    except FileNotFoundError as error:
        sys.exit(f"{error.filename} is missing. Run `make setup`")
    if linter.failed:
        tools = ", ".join(dict.fromkeys(linter.failed))
        print(f"{tools} found problems. To format a file: cluster-tests/runner/lint.py --fix FILE")
    return 1 if linter.failed else 0


if __name__ == "__main__":
    sys.exit(main())
