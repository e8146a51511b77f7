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


def run_job(folder: Path, code: str, **variables: str) -> subprocess.CompletedProcess[str]:
    # The job does not connect to this address.
    env = os.environ | {"FLOTILLA_URL": "ws://127.0.0.1:1", "PYTHONPATH": str(Path(__file__).parents[1])}
    command = [sys.executable, "-c", APPLICATION + code]
    return subprocess.run(command, cwd=folder, env=env | variables, text=True, capture_output=True, check=False)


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
    job = run_job(tmp_path, code)
    assert job.returncode == exit_code, job.stderr
    assert ("did not arrive" in job.stderr) is (exit_code != 0)
    assert (tmp_path / "report").read_text() == "written"


@pytest.mark.parametrize(
    ("code", "is_refused"),
    [("sio.emit('news')", True), ("sio.disconnect('sid')", True), ("sio.emit('news', ignore_queue=True)", False)],
)
def test_declared_job_without_the_http_api_fails_at_its_first_call(tmp_path: Path, code: str, is_refused: bool) -> None:
    job = run_job(tmp_path, f"{code}; print('continued')", FLOTILLA_ROLE="job")
    assert ("continued" in job.stdout) is not is_refused
    assert ("ConfigurationError: FLOTILLA_ROLE is job" in job.stderr) is is_refused
