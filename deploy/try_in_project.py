#!/usr/bin/env python3
"""Installs the demo's program and the worker package into a Node.js or Python project. `make try` calls this.

APP=FOLDER [BACKEND=node|python] [APP_PYTHON=INTERPRETER] try_in_project.py PROGRAM

The program's packages have a development version, and lie in a folder that Git and the production guide leave out.
"""

import contextlib
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pack_node
import project_tools

ROOT = Path(__file__).resolve().parents[1]
PACKAGES = ".flotilla-packages"
MARKERS = {"node": ["package.json"], "python": ["pyproject.toml", "requirements.txt", "setup.py", "Pipfile", "*.py"]}
NOTICE = "This build is not optimised, and several times slower. To measure, and for production, use make dist."
REAL_PROGRAM = "flotilla.unoptimised"
# With -a, the program's help names the wrapper.
WRAPPER = f"""#!/usr/bin/env bash
echo "flotilla: {NOTICE}" >&2
exec -a "$0" "$(dirname "$0")/{REAL_PROGRAM}" "$@"
"""
NEEDS_PYTHON = "import sys; sys.version_info < (3, 11) and sys.exit('workers need Python 3.11, not ' + sys.version)"
IGNORED_PACKAGES = """
package.json now refers to package files that Git ignores, so Yarn cannot install in a fresh checkout.
Before you commit, replace them with the packages from make dist.
"""
# These belong to the application. An installation must not raise their versions.
LIBRARIES = ("python-socketio", "python-engineio", "websockets", "h11")
PRINT_VERSIONS = "import importlib.metadata as m\nfor it in m.distributions(): print(f'{it.name}=={it.version}')"
FIRST_LINE = """
Bun ignores NODE_OPTIONS. If it runs your application, make this the first line of your entry file:
    import "@flotilla/socket.io/register";
"""


def run(*command: str | Path, cwd: Path | None = None, is_quiet: bool = False) -> str:
    if not shutil.which(command[0]):
        sys.exit(f"{command[0]} is missing. Install it, and run this command again")
    errors = subprocess.STDOUT if is_quiet else None
    done = subprocess.run(command, cwd=cwd, stdout=subprocess.PIPE, stderr=errors, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout}{shlex.join(map(str, command))} has failed")
    return done.stdout.strip()


def find_project() -> Path:
    if not (name := os.environ.get("APP")):
        sys.exit("name your project's directory: make try APP=../my-app")
    project = Path(name).expanduser().resolve()
    if not project.is_dir():
        sys.exit(
            f"{project} is not a directory. Set APP to your project's directory, absolute or relative to {Path.cwd()}"
        )
    return project


def find_backend(project: Path) -> str:
    if backend := os.environ.get("BACKEND"):
        if backend not in MARKERS:
            sys.exit(f"BACKEND is {backend!r}. Set it to node or python")
        return backend
    found = [name for name, patterns in MARKERS.items() if any(any(project.glob(each)) for each in patterns)]
    # A Python project can have scripts for its pages.
    if not found and project_tools.scripts_in(project):
        return "node"
    if len(found) != 1:
        problem = "both package.json and Python files" if found else "no package.json, script or Python file"
        sys.exit(f"{project} has {problem}. Add BACKEND=node or BACKEND=python")
    return found[0]


def find_python(project: Path) -> Path:
    if named := os.environ.get("APP_PYTHON"):
        if not (found := shutil.which(Path(named).expanduser())):
            sys.exit(f"APP_PYTHON is {named!r}, which is not executable. Name the interpreter of your application")
        return Path(found).absolute()
    for folder in (project / ".venv", project / "venv", os.environ.get("VIRTUAL_ENV")):
        if folder and (python := Path(folder, "bin/python")).exists():
            return python
    sys.exit(
        f"{project} has no .venv. Create one with python3 -m venv .venv or uv sync, activate its virtual environment, "
        "or name its interpreter: APP_PYTHON=python3"
    )


def prepare_build(program: Path, work: Path, version_suffix: str) -> pack_node.Build:
    if platform.machine() not in pack_node.NPM_PROCESSORS:
        sys.exit(f"the node is not packed for npm and pip on {platform.machine()}. Run {program} directly")
    run("install", "-s", program, work / REAL_PROGRAM)
    (work / "flotilla").write_text(WRAPPER)
    shutil.copy(ROOT / "LICENSE", work)
    (work / "THIRD-PARTY-NOTICES").write_text(
        "Do not redistribute this package. The packages from make dist include the notices.\n"
    )
    version = run(program, "--version").split()[-1] + version_suffix
    system = "macOS" if platform.system() == "Darwin" else "Linux"
    return pack_node.Build(work, version, platform.machine(), system=system, helper=REAL_PROGRAM, compression=1)


@contextlib.contextmanager
def new_folder(project: Path) -> Iterator[Path]:
    """A folder for the program's packages, which replaces the earlier ones. Yarn caches a file by its path."""
    (project / PACKAGES).mkdir(exist_ok=True)
    (project / PACKAGES / ".gitignore").write_text("*\n")
    earlier = [*(project / PACKAGES).glob("build-*")]
    yield Path(tempfile.mkdtemp(prefix="build-", dir=project / PACKAGES))
    for old in earlier:
        shutil.rmtree(old)


def install_for_node(program: Path, project: Path, work: Path) -> str:
    """Returns the command of the trial, as the next two functions do."""
    manager = project_tools.find_manager(project)
    # Without this file, npm would install into a folder above.
    if not (project / "package.json").exists():
        (project / "package.json").write_text("{}\n")
    worker = run("npm", "pack", "--silent", "--pack-destination", project, ROOT / "workers/node", cwd=work)
    with new_folder(project) as folder:
        packed = pack_node.npm_packages(folder, prepare_build(program, work, "-dev"))
        files = (f"./{file.relative_to(project)}" for file in packed)
        run(*manager.add.split(), manager.optional, *files, cwd=project)
        if manager.name == "yarn":
            # In a workspace, the `add` of Yarn 1 leaves the earlier program in place.
            run("yarn", "install", cwd=project)
    run(*manager.add.split(), f"./{worker}", cwd=project)
    # A manager can leave out an optional package in silence.
    run(*manager.run_installed.split(), "flotilla", "--version", cwd=project, is_quiet=True)
    if manager.name == "yarn":
        print(IGNORED_PACKAGES, end="")
    if manager.name == "bun":
        print(FIRST_LINE, end="")
    return f"{manager.run} flotilla try {project_tools.node_start(project, manager)}"


def install_with_uv(program: Path, project: Path, work: Path) -> str:
    """The node is a tool, because its package fits only this system."""
    check_versions(run("uv", "export", "--quiet", "--frozen", "--no-hashes", cwd=project))
    worker = build_with_uv(project, work)
    add = ["uv", "add", "--quiet"]
    if project_tools.allows_old_python(project):
        add += ["--marker", "python_version >= '3.11'"]
    if b"flotilla-node" in (project / "pyproject.toml").read_bytes():
        run("uv", "remove", "--quiet", "--frozen", "--dev", "flotilla-node", cwd=project)
    # An earlier build has the same version.
    renew = ["--upgrade-package", "flotilla-worker", "--reinstall-package", "flotilla-worker"]
    run(*add, *renew, f"./{worker.name}[socketio]", cwd=project)
    run("uv", "run", "--quiet", "python", "-c", NEEDS_PYTHON, cwd=project)
    node = pack_node.wheel(work, prepare_build(program, work, ".dev0"))
    run("uv", "tool", "install", "--quiet", "--reinstall", node, cwd=project)
    tools = run("uv", "tool", "dir", "--bin")
    return f'export PATH={shlex.quote(tools)}:"$PATH"\n  uv run flotilla try {project_tools.python_start(project)}'


def check_versions(*requirements: str) -> None:
    """Exits if a text in the format of requirements.txt pins a library below the version that a worker needs."""
    # A Node.js project may have an older Python.
    import tomllib

    project = tomllib.loads((ROOT / "workers/python/pyproject.toml").read_text())["project"]
    needs = [*project["dependencies"], *project["optional-dependencies"]["socketio"]]
    for name, least in (need.split(">=") for need in needs):
        # A lock file can have a further pin for older Pythons, and `==4.*` allows each version 4.
        pattern = rf"(?im)^\s*{name.replace('-', '[-_.]')}(?:\[.*?\])?\s*==\s*(\d+(?:\.\d+)*)(\.\*)?"
        for pins in filter(None, (re.findall(pattern, text) for text in requirements)):
            pinned, star = max(pins, key=lambda pin: numbers(pin[0]))
            if numbers(pinned) < numbers(least)[: len(numbers(pinned)) if star else None]:
                sys.exit(
                    f"the project has {name} {pinned}, but a worker needs {least} or later. Nothing was installed. "
                    "Raise that version, test your application, and run this command again"
                )


def numbers(version: str) -> list[int]:
    return [*map(int, version.split("."))]


def build_with_uv(project: Path, work: Path) -> Path:
    run("uv", "build", "--quiet", "--wheel", "--out-dir", work, ROOT / "workers/python", cwd=project)
    return Path(shutil.copy(next(work.glob("flotilla_worker-*.whl")), project))


def install_with_pip(program: Path, project: Path, work: Path) -> str:
    python = find_python(project)
    run(python, "-c", NEEDS_PYTHON)
    files = [file.read_text(errors="replace") for file in project.glob("requirements.txt")]
    check_versions(run(python, "-c", PRINT_VERSIONS), *files)
    if not project_tools.has_pip(python) and shutil.which("uv"):
        install = ["uv", "pip", "install", "--quiet", "--python", str(python)]
        worker = build_with_uv(project, work)
    else:
        pip = [*find_pip(python), "--quiet", "--disable-pip-version-check"]
        install = [*pip, "install"]
        run(*pip, "wheel", "--no-deps", "--wheel-dir", work, ROOT / "workers/python")
        worker = Path(shutil.copy(next(work.glob("flotilla_worker-*.whl")), project))
    node = pack_node.wheel(work, prepare_build(program, work, ".dev0"))
    # An earlier build has the same version.
    run(*install, "--force-reinstall", "--no-deps", node, worker)
    # A pin counts even if its library is not installed yet.
    pins = re.findall(rf"(?im)^\s*((?:{'|'.join(LIBRARIES)})\s*==\s*[\w.*]+(?: *;[^#\\\n]*)?)", "\n".join(files))
    run(*install, f"{worker}[socketio]", *pins)
    scripts = run(python, "-c", "import sysconfig; print(sysconfig.get_path('scripts'))")
    return f'export PATH={shlex.quote(scripts)}:"$PATH"\n  flotilla try {project_tools.python_start(project)}'


def find_pip(python: Path) -> list[str]:
    if project_tools.has_pip(python):
        return [str(python), "-m", "pip"]
    if project_tools.has_pip(Path(sys.executable)):
        return [sys.executable, "-m", "pip", "--python", str(python)]
    sys.exit(f"neither pip nor uv is installed. Install uv, or run: {shlex.quote(str(python))} -m ensurepip")


def main(program: Path) -> None:
    project = find_project()
    if find_backend(project) == "node":
        install = install_for_node
    elif project_tools.uses_uv(project) and shutil.which("uv") and not os.environ.get("APP_PYTHON"):
        install = install_with_uv
    else:
        install = install_with_pip
    print(f"Installing the node and the worker package into {project} ...", flush=True)
    with tempfile.TemporaryDirectory() as work:
        trial = install(program, project, Path(work))
    print(f"""
{NOTICE}
The manual is in {ROOT / "docs"}.

Run your application on three nodes. Your own start command can follow `try`.
  cd {shlex.quote(str(project))}
  {trial}""")


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]).resolve())
    except OSError as error:
        sys.exit(f"cannot install the packages: {error}")
