"""Each name in the last release's manual still exists, or the changelog's upgrade steps list it.

names_test.py PROGRAM    PROGRAM is today's `flotilla`
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import unittest
from collections.abc import Iterator
from pathlib import Path

from history import LAST_RELEASE, ROOT, lacks_program, lacks_sources, program_of, unpack, upgrade_steps

CHART_VALUES = "deploy/helm/flotilla/values.yaml"
MANUAL = ["README.md", "docs/**/*.md", "deploy/**/README.md", "workers/*/README.md", CHART_VALUES]
NODE = ["node/build.rs", "node/src/**/*.rs"]
WORKERS = ["workers/node/**/*.js", "workers/python/flotilla*/**/*.py"]


def read(tree: Path, *patterns: str) -> str:
    paths = [path for pattern in patterns for path in tree.glob(pattern)]
    others = re.compile(r"\btests?\b|_tests\b|node_modules")
    return "\n".join(path.read_text() for path in paths if not others.search(str(path.relative_to(tree))))


def output(program: Path, *arguments: str) -> str:
    return subprocess.check_output([program, *arguments], env={"PATH": os.environ["PATH"]}, text=True)


def commands_and_flags(program: Path, *command: str) -> Iterator[str]:
    text = output(program, *command, "--help")
    for flag in re.findall(r"(?m)^ {2,6}(?:-\w, )?(--[\w-]+)", text):
        yield " ".join([*command, flag])
    listed = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for name in re.findall(r"(?m)^  (?!help )(\S+)", listed):
        yield " ".join([*command, name])
        yield from commands_and_flags(program, *command, name)


def chart_values(tree: Path) -> Iterator[str]:
    path: list[str] = []
    for indent, key in re.findall(r"(?m)^( *)([\w.]+):", read(tree, CHART_VALUES)):
        path[len(indent) // 2 :] = [key]
        yield ".".join(path)


def names(tree: Path, program: Path) -> dict[str, set[str]]:
    """The names that one version has, by their kind."""
    calls = json.loads(read(tree, "node/src/**/push/openapi.json"))["paths"]
    return {
        "settings": set(re.findall(r"(?m)^(?:# )?([\w.]+) (?:=|is not set)", output(program, "settings"))),
        "commands and flags": set(commands_and_flags(program)),
        "variables": set(re.findall(r"\bFLOTILLA_[A-Z]+(?:_[A-Z]+)*\b", read(tree, *NODE, *WORKERS))),
        "metrics": set(re.findall(r'"((?:flotilla|process)_\w+)"', read(tree, *NODE))),
        "HTTP calls": {
            *calls,
            *re.findall(r'"(/[a-z]+)"', read(tree, "node/src/admin.rs", "node/src/node/admin/mod.rs")),
        },
        "chart values": set(chart_values(tree)),
    }


def mentions(text: str, name: str) -> bool:
    return re.search(rf"(?<![\w-]){re.escape(name)}(?![\w-])", text) is not None


def last_word(name: str) -> str:
    """A manual can show a flag apart from its command, and a key apart from its section."""
    return re.split(r"[ .]|/v1/", name)[-1]


class Names(unittest.TestCase):
    def test_each_name_of_the_last_manual_exists_or_has_an_upgrade_step(self) -> None:
        if reason := lacks_sources(LAST_RELEASE) or lacks_program(LAST_RELEASE):
            self.skipTest(reason)
        released = Path(self.enterContext(tempfile.TemporaryDirectory()))
        unpack(LAST_RELEASE, released, "README.md", "docs", "deploy", "node", "workers")
        manual = read(released, *MANUAL)
        steps = upgrade_steps()
        today = names(ROOT, Path(sys.argv[1]).resolve())
        for kind, before in names(released, program_of(LAST_RELEASE)).items():
            with self.subTest(kind):
                self.assertGreater(len(before), 15, "the test no longer finds the names of this kind")
                gone = [name for name in before - today[kind] if mentions(manual, last_word(name))]
                unlisted = sorted(name for name in gone if not mentions(steps, name))
                self.assertEqual(unlisted, [], "restore these names, or list them in the upgrade steps of CHANGELOG.md")


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1], verbosity=2)
