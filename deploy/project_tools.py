"""Finds out which package manager a user's project has, and guesses its start command. For try_in_project.py."""

import json
import re
import shlex
import shutil
import subprocess
import sys
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any


@dataclass(frozen=True)
class Manager:
    name: str
    # Each of these files shows that a folder belongs to the manager.
    files: tuple[str, ...]
    add: str
    # The flag of `add` for an optional package.
    optional: str
    # Runs the command of an installed package.
    run: str

    @property
    def run_installed(self) -> str:
        """Only npx would download a missing package."""
        return "npx --no --" if self.run == "npx" else self.run


NPM = Manager("npm", ("package-lock.json",), "npm install --no-audit --no-fund", "--save-optional", "npx")
PNPM = Manager("pnpm", ("pnpm-lock.yaml", "pnpm-workspace.yaml"), "pnpm add", "--save-optional", "pnpm exec")
YARN = Manager("yarn", ("yarn.lock", ".yarnrc.yml"), "yarn add", "--optional", "yarn run")
BUN = Manager("bun", ("bun.lock", "bun.lockb"), "bun add", "--optional", "bun run")
# npm is last, because its lock file beside another one is usually left over.
MANAGERS = (PNPM, YARN, BUN, NPM)
SCRIPT_SUFFIXES = (".js", ".mjs", ".cjs", ".ts", ".mts")
ENTRY_NAMES = ("server", "app", "main", "index")


def manifest_of(folder: Path) -> dict[str, Any]:
    path = folder / "package.json"
    try:
        manifest = json.loads(path.read_bytes())
    except FileNotFoundError:
        return {}
    except ValueError as error:
        sys.exit(f"{path} is not valid JSON: {error}")
    return manifest if isinstance(manifest, dict) else {}


def is_workspace_root(folder: Path) -> bool:
    return (folder / "pnpm-workspace.yaml").exists() or "workspaces" in manifest_of(folder)


def manager_in(folder: Path) -> Manager | None:
    named = str(manifest_of(folder).get("packageManager")).partition("@")[0]
    by_name = [manager for manager in MANAGERS if manager.name == named]
    by_file = [manager for manager in MANAGERS if any((folder / file).exists() for file in manager.files)]
    # The lock file of a manager that is not installed may be left over.
    by_file.sort(key=lambda manager: shutil.which(manager.name) is None)
    return next(iter(by_name + by_file), None)


def find_manager(project: Path) -> Manager:
    """A folder above counts only if it is the root of a workspace."""
    manager = manager_in(project)
    if not manager and (project / "package.json").exists():
        root = next(filter(is_workspace_root, project.parents), None)
        return (root and manager_in(root)) or NPM
    # pnpm and Yarn 1 add to the root of a workspace only with a flag.
    if manager == PNPM and is_workspace_root(project):
        return replace(PNPM, add="pnpm add --workspace-root")
    if manager == YARN and is_workspace_root(project) and is_yarn_1(project):
        return replace(YARN, add="yarn add -W")
    return manager or NPM


def is_yarn_1(project: Path) -> bool:
    return subprocess.run(["yarn", "--version"], cwd=project, capture_output=True, check=False).stdout.startswith(b"1.")


def uses_uv(project: Path) -> bool:
    if (project / "uv.lock").exists():
        return True
    if not (project / "pyproject.toml").exists():
        return False
    roots = (folder / "pyproject.toml" for folder in project.parents if (folder / "uv.lock").exists())
    return any(root.exists() and b"[tool.uv.workspace]" in root.read_bytes() for root in roots)


def allows_old_python(project: Path) -> bool:
    """uv adds only what fits each version that the project allows. Workers need 3.11."""
    oldest = re.search(rb"requires-python\s*=.*?[>~]=?\s*3\.(\d+)", (project / "pyproject.toml").read_bytes())
    return oldest is not None and int(oldest[1]) < 11


def has_pip(python: Path) -> bool:
    return subprocess.run([python, "-c", "import pip"], capture_output=True, check=False).returncode == 0


def scripts_in(project: Path) -> list[Path]:
    return [path for suffix in SCRIPT_SUFFIXES for path in sorted(project.glob(f"*{suffix}"))]


def entry_among(files: list[Path]) -> Path | None:
    return next((file for name in ENTRY_NAMES for file in files if file.stem == name), files[0] if files else None)


def node_start(project: Path, manager: Manager) -> str:
    manifest = manifest_of(project)
    scripts = manifest.get("scripts") or {}
    if "start" in scripts:
        return f"{manager.name} start"
    if "dev" in scripts:
        return f"{manager.name} run dev"
    main = project / str(manifest.get("main"))
    entry = main if main.is_file() else entry_among(scripts_in(project)) or project / "server.js"
    return shlex.join(["bun" if manager.name == "bun" else "node", str(entry.relative_to(project))])


def python_start(project: Path) -> str:
    entry = entry_among([file for file in sorted(project.glob("*.py")) if file.name != "setup.py"])
    if entry and b"__main__" in entry.read_bytes():
        return shlex.join(["python", entry.name])
    return shlex.join(["uvicorn", f"{entry.stem if entry else 'main'}:app"])
