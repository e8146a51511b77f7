#!/usr/bin/env python3
"""Installs the demo's program and the worker package into a Node.js or Python project. `make try` calls this.

APP=FOLDER [BACKEND=node|python] [APP_PYTHON=INTERPRETER] try_in_project.py PROGRAM

The program's packages have a development version, and lie in a folder that Git and the production guide leave out.
"""

import os
import platform
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pack_node

ROOT = Path(__file__).resolve().parents[1]
PACKAGES = ".flotilla-packages"
MARKERS = {"node": ["package.json"], "python": ["pyproject.toml", "requirements.txt", "setup.py", "Pipfile", "*.py"]}
# By lock file: the command that adds a package, and its flag for an optional one.
INSTALLERS = {"pnpm-lock.yaml": ("pnpm add", "--save-optional"), "yarn.lock": ("yarn add", "--optional")}
NPM = ("npm install --no-audit --no-fund", "--save-optional")
NOTICE = "This build is not optimised, and several times slower. To measure, and for production, use make dist."
REAL_PROGRAM = "flotilla.unoptimised"
WRAPPER = f'#!/bin/sh\necho "flotilla: {NOTICE}" >&2\nexec "$(dirname "$0")/{REAL_PROGRAM}" "$@"\n'


def run(*command: str | Path, cwd: Path | None = None) -> str:
    if not shutil.which(command[0]):
        sys.exit(f"{command[0]} is missing. Install it, and run this command again")
    done = subprocess.run(command, cwd=cwd, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout}{shlex.join(map(str, command))} has failed")
    return done.stdout.strip()


def find_project() -> Path:
    if not (name := os.environ.get("APP")):
        sys.exit("name your project's folder: make try APP=../my-app")
    project = Path(name).expanduser().resolve()
    if not project.is_dir():
        sys.exit(f"{project} is no folder. Give APP your project's folder, absolute or relative to {Path.cwd()}")
    return project


def find_backend(project: Path) -> str:
    if backend := os.environ.get("BACKEND"):
        if backend not in MARKERS:
            sys.exit(f"BACKEND is {backend!r}. Set it to node or python")
        return backend
    found = [name for name, patterns in MARKERS.items() if any(any(project.glob(each)) for each in patterns)]
    if len(found) != 1:
        problem = "both package.json and Python files" if found else "neither package.json nor Python files"
        sys.exit(f"{project} has {problem}. Add BACKEND=node or BACKEND=python")
    return found[0]


def find_python(project: Path) -> Path:
    if named := os.environ.get("APP_PYTHON"):
        if not (found := shutil.which(Path(named).expanduser())):
            sys.exit(f"APP_PYTHON is {named!r}, which is no program. Name the interpreter of your application")
        return Path(found).absolute()
    for folder in (project / ".venv", project / "venv", os.environ.get("VIRTUAL_ENV")):
        if folder and (python := Path(folder, "bin/python")).exists():
            return python
    sys.exit(f"{project} has no .venv. Activate its virtual environment, or name its interpreter: APP_PYTHON=python3")


def prepare_build(program: Path, work: Path, version_suffix: str) -> pack_node.Build:
    if platform.machine() not in pack_node.NPM_PROCESSORS:
        sys.exit(f"the node is not packed for npm and pip on {platform.machine()}. Run {program} directly")
    run("install", "-s", program, work / REAL_PROGRAM)
    (work / "flotilla").write_text(WRAPPER)
    shutil.copy(ROOT / "LICENSE", work)
    (work / "THIRD-PARTY-NOTICES").write_text("Do not pass this package on. Those of make dist have the notices.\n")
    version = run(program, "--version").split()[-1] + version_suffix
    system = "macOS" if platform.system() == "Darwin" else "Linux"
    return pack_node.Build(work, version, platform.machine(), system=system, helper=REAL_PROGRAM)


def install_for_node(program: Path, project: Path, work: Path) -> None:
    # Without this file, npm would install into a folder above.
    if not (project / "package.json").exists():
        (project / "package.json").write_text("{}\n")
    add, optional = next((each for lock, each in INSTALLERS.items() if (project / lock).exists()), NPM)
    worker = run("npm", "pack", "--silent", ROOT / "workers/node", cwd=project)
    run(*add.split(), f"./{worker}", cwd=project)
    (project / PACKAGES).mkdir(exist_ok=True)
    (project / PACKAGES / ".gitignore").write_text("*\n")
    earlier = [*(project / PACKAGES).glob("build-*")]
    # Yarn caches a file by its path.
    folder = Path(tempfile.mkdtemp(prefix="build-", dir=project / PACKAGES))
    packed = pack_node.npm_packages(folder, prepare_build(program, work, "-dev"))
    run(*add.split(), optional, *(f"./{file.relative_to(project)}" for file in packed), cwd=project)
    for old in earlier:
        shutil.rmtree(old)


def install_for_python(program: Path, project: Path, work: Path, python: Path) -> None:
    has_pip = subprocess.run([python, "-c", "import pip"], capture_output=True, check=False).returncode == 0
    # The environments of uv have no pip.
    pip = [str(python), "-m", "pip"] if has_pip else [sys.executable, "-m", "pip", "--python", str(python)]
    pip += ["--quiet", "--disable-pip-version-check"]
    run(*pip, "wheel", "--no-deps", "--wheel-dir", work, ROOT / "workers/python")
    worker = shutil.copy(next(work.glob("flotilla_worker-*.whl")), project)
    node = pack_node.wheel(work, prepare_build(program, work, ".dev0"))
    # An earlier build has the same version.
    run(*pip, "install", "--force-reinstall", "--no-deps", node, worker)
    run(*pip, "install", f"{worker}[socketio]")


def main(program: Path) -> None:
    project = find_project()
    python = find_python(project) if find_backend(project) == "python" else None
    print(f"Installing the node and the worker package into {project} ...", flush=True)
    enter = f"cd {shlex.quote(str(project))}"
    with tempfile.TemporaryDirectory() as work:
        if python:
            install_for_python(program, project, Path(work), python)
            scripts = run(python, "-c", "import sysconfig; print(sysconfig.get_path('scripts'))")
            enter += f' && export PATH={shlex.quote(scripts)}:"$PATH"'
            start = f"{shlex.quote(python.name)} -m flotilla_socketio uvicorn main:app"
        else:
            install_for_node(program, project, Path(work))
            start = 'NODE_OPTIONS="-r @flotilla/socket.io/register" npm start'
    flotilla = "flotilla" if python else "npx flotilla"
    print(f"""
{NOTICE}
The manual is in {ROOT / "docs"}.

Stop the demo, and start three nodes. If your application was written for one process, start it only once.
  {enter}
  {flotilla} init --no-recovery{" --backend python" if python else ""}
  {flotilla} dev --config flotilla/settings.toml --nodes 3 --no-tokens

In a second terminal, start your application. Replace the last command by yours. Clients connect to port 3001.
  {enter}
  FLOTILLA_URL=ws://127.0.0.1:6001 {start}""")


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]).resolve())
    except OSError as error:
        sys.exit(f"cannot install the packages: {error}")
