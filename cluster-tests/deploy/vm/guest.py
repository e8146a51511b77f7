"""Runs commands in and beside the guest of with-guest.sh."""

import base64
import os
import shlex
import socket
import subprocess
import time
from pathlib import Path

import deployment

DIRECTORY = Path(os.environ["VM_DIRECTORY"])
LOGS = DIRECTORY / "logs"
# The two ends of the private link.
OUTSIDE = "10.77.0.1"
GUEST = "10.77.0.2"
# The seconds that one step may take.
PATIENCE = 900


def until(what, probe):
    """Asks only once a second, because the emulated guest needs the CPU time."""
    return deployment.until(what, lambda: probe() or time.sleep(1), PATIENCE)


def run(command, directory=None, check=True):
    """Runs a shell command beside the guest, and returns its output and its errors."""
    options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    done = subprocess.run(["bash", "-ec", command], cwd=directory, timeout=PATIENCE, **options)
    with (LOGS / "commands.log").open("a") as log:
        log.write(f"{time.strftime('%T')} $ {command}\n{done.stdout}")
    assert done.returncode == 0 or not check, f"{command}\n{done.stdout}"
    return done.stdout


def in_guest(command, data=b""):
    """Runs a shell command in the guest with `data` as its input, and returns its output and its errors."""
    script = f"base64 -d <<< '{base64.b64encode(data).decode()}' | bash -ec {shlex.quote(command)}; printf '\\n%s' $?\n"
    with socket.create_connection((GUEST, 2222), PATIENCE) as shell:
        shell.sendall(script.encode())
        shell.shutdown(socket.SHUT_WR)
        output, _, status = shell.makefile(errors="replace").read().rpartition("\n")
    assert status == "0", f"{command}\n{output}"
    return output


def write_in_guest(path, text):
    in_guest(f"install -D /dev/stdin {path}", text.encode())


def save_logs():
    (LOGS / "guest.log").write_text(
        in_guest("tail -v -n 2000 /var/log/{containerd,dockerd}.log /var/log/kube*.log || true")
    )
