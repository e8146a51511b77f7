"""`python -m flotilla_socketio` in an environment that has the package."""

import os
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from flotilla_socketio.__main__ import main


@pytest.mark.parametrize(
    ("command", "env", "sets_path"),
    [(sys.executable, {}, False), ("/bin/sh", {}, True), ("/bin/sh", {"FLOTILLA_TRY_FOLDER": "trial"}, False)],
)
def test_only_a_foreign_program_outside_a_trial_gets_pythonpath(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, command: str, env: dict[str, str], sets_path: bool
) -> None:
    (tmp_path / "flotilla_worker.pth").touch()
    monkeypatch.setattr("site.getsitepackages", lambda: [str(tmp_path)])
    monkeypatch.setattr("os.environ", dict(env))
    monkeypatch.setattr("os.execv", Mock())
    main([command])
    assert ("PYTHONPATH" in os.environ) is sets_path
