"""A process that imports the application, but never starts its server."""

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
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


@pytest.fixture
def http_api() -> Iterator[tuple[str, list[str]]]:
    """The URL of a stand-in for the HTTP API, and the bodies that it has received."""
    bodies: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            bodies.append(self.rfile.read(int(self.headers["Content-Length"])).decode())
            self.send_response(200)
            self.send_header("Content-Length", "2")
            self.end_headers()
            self.wfile.write(b"{}")

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", bodies
        server.shutdown()


@pytest.mark.parametrize(
    "code",
    [
        "sio.emit('private', ignore_queue=True)",
        "import asyncio; asyncio.run(flotilla_socketio.AsyncServer().emit('private', ignore_queue=True))",
        "queue.emit('private', 1, ignore_queue=True); queue.disconnect('private', ignore_queue=True)",
        "other = flotilla_socketio.Server(client_manager=queue, async_mode='threading'); "
        "other.emit('private', ignore_queue=True); other.disconnect('private', ignore_queue=True)",
    ],
)
def test_local_call_of_a_job_does_not_reach_the_cluster(
    tmp_path: Path, http_api: tuple[str, list[str]], code: str
) -> None:
    url, bodies = http_api
    queue = f"flotilla_socketio.install(); import socketio; queue = socketio.RedisManager({url!r}, write_only=True)"
    job = run_job(tmp_path, f"{queue}\n{code}\nqueue.emit('public', 1)", FLOTILLA_PUSH_URL=url)
    assert job.returncode == 0, job.stderr
    assert ["public" in body and "private" not in body for body in bodies] == [True]
