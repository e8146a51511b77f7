"""Runs the commands of a build in the top folder of the project."""

import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TOOLS = ROOT / "target/systems/tools"


class CommandFailed(Exception):
    """The command has printed the reason itself."""


def run(*command: str | Path, env: dict[str, str] | None = None) -> str:
    done = subprocess.run(command, cwd=ROOT, env=env, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        raise CommandFailed(f"{' '.join(map(str, command))} has failed")
    return done.stdout.strip()
