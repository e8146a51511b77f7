"""A process that imports the application, but never starts its server."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

APPLICATION = """
import flotilla_socketio
sio = flotilla_socketio.Server(async_mode="threading")
report = open("report", "w")
report.write("written")
"""


@pytest.mark.parametrize(
    ("code", "exit_code"),
    [
        ("", 0),
        ("sio.emit('news', ignore_queue=True)", 0),
        ("sio.emit('news')", 120),
        ("sio.disconnect('sid'); raise SystemExit(0)", 120),
        ("sio.emit('news'); raise KeyError", 1),
    ],
)
def test_only_a_job_with_unsent_calls_fails_and_keeps_its_files(tmp_path: Path, code: str, exit_code: int) -> None:
    # The job does not connect to this address.
    env = os.environ | {"FLOTILLA_URL": "ws://127.0.0.1:1", "PYTHONPATH": str(Path(__file__).parents[1])}
    command = [sys.executable, "-c", APPLICATION + code]
    job = subprocess.run(command, cwd=tmp_path, env=env, text=True, capture_output=True, check=False)
    assert job.returncode == exit_code, job.stderr
    assert ("did not arrive" in job.stderr) is (exit_code != 0)
    assert (tmp_path / "report").read_text() == "written"
