"""Finds the tools of the system that are missing, and installs them or says how to."""

import os
import shutil
import subprocess
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path


@dataclass
class Tool:
    """tools.toml explains the fields."""

    name: str
    check: str | None = None
    debian: list[str] = field(default_factory=list)
    rustup: list[str] = field(default_factory=list)
    hint: str | None = None

    def is_there(self) -> bool:
        command = ["sh", "-c", self.check or f"command -v {self.name}"]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False).returncode == 0


def find_missing(table: Path, names: Iterable[str]) -> list[Tool]:
    declared = tomllib.loads(table.read_text())
    tools = [Tool(name, **declared[name]) for name in sorted(set(names))]
    return [tool for tool in tools if not tool.is_there()]


def is_root() -> bool:
    return subprocess.check_output(["id", "-u"], text=True).strip() == "0"


def installable(missing: list[Tool]) -> list[Tool]:
    """Only root installs without asking, and only packages of Debian."""
    if missing and is_root() and shutil.which("apt-get"):
        return [tool for tool in missing if tool.debian]
    return []


def packages_of(tools: list[Tool]) -> list[str]:
    return [package for tool in tools for package in tool.debian]


def install(tools: list[Tool]) -> None:
    """apt-get reports its own failures. The caller checks the tools again."""
    environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
    for arguments in (["update", "-qq"], ["install", "-y", "-qq", "--no-install-recommends", *packages_of(tools)]):
        subprocess.run(["apt-get", *arguments], env=environment, check=False)


def advice(missing: list[Tool]) -> str:
    lines = [f"MISSING TOOLS: {', '.join(tool.name for tool in missing)}"]
    lines += [f"  {tool.name}: {tool.hint}" for tool in missing if tool.hint]
    commands = []
    if packages := packages_of(missing):
        apt = "apt-get" if is_root() else "sudo apt-get"
        commands += [f"{apt} update", f"{apt} install --no-install-recommends {' '.join(packages)}"]
    if components := [component for tool in missing for component in tool.rustup]:
        commands.append(f"rustup component add {' '.join(components)}")
    if commands:
        lines += ["On Debian, this command installs the packages:", f"  {' && '.join(commands)}"]
    return "\n".join(lines)
