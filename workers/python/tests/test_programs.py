"""A program has the same name under each launcher and in each folder."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from flotilla_worker.process.program import MAX_BYTES, program_name

FILES = {
    "shared.py": "from flotilla_worker.process.program import program_name\nprint(program_name())",
    "chat.py": "import shared",
    "admin.py": "import shared",
    "run.py": "import launcher\nlauncher.load('chat')",
    "rooms/__init__.py": "",
    "rooms/asgi.py": "import shared",
    "site-packages/launcher.py": "import importlib\ndef load(name): importlib.import_module(name)",
    "site-packages/installed.py": "from flotilla_worker.process.program import program_name\nprint(program_name())",
}
BY_PATH = """
import importlib.util
spec = importlib.util.spec_from_file_location("file_release_7_chat", "chat.py")
spec.loader.exec_module(importlib.util.module_from_spec(spec))"""


def name_in(folder: Path, *arguments: str) -> str:
    for name, text in FILES.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    env = {"PYTHONPATH": os.pathsep.join([str(Path(__file__).parents[1]), str(folder / "site-packages")])}
    return subprocess.check_output([sys.executable, *arguments], cwd=folder, env=env, text=True).strip()


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["chat.py"], "chat"),
        (["-m", "chat"], "chat"),
        (["run.py"], "chat"),
        (["-c", BY_PATH], "chat"),
        (["admin.py"], "admin"),
        (["-m", "rooms.asgi"], "rooms.asgi"),
        (["-c", "import installed"], "installed"),
        (["-c", FILES["shared.py"]], ""),
    ],
)
def test_the_entry_module_names_the_program(tmp_path: Path, arguments: list[str], expected: str) -> None:
    assert name_in(tmp_path, *arguments) == expected


def test_the_project_tells_equal_modules_apart(tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").write_text('[project]\nname = "shop"')
    assert name_in(tmp_path, "chat.py") == "shop:chat"


def test_variables_replace_the_guess(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("FLOTILLA_PROGRAM", raising=False)
    monkeypatch.setenv("FLOTILLA_APPLICATION", "shop")
    assert program_name() == ""
    names = set()
    for first in "ab":
        monkeypatch.setenv("FLOTILLA_PROGRAM", first + "é" * MAX_BYTES)
        names.add(program_name())
    assert [len(name.encode()) <= MAX_BYTES for name in names] == [True, True]
