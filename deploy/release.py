#!/usr/bin/env python3
"""Collects all that a release publishes in one directory. `make release` builds the program and the site first.

release.py PROGRAM SITE DIRECTORY
release.py --versions                 only checks that all parts of the checkout have the same version

ENGINE names the program that builds the image, or is `none`. By default, it is the one of docker and podman that works.
"""

import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
CHART = ROOT / "deploy/helm/flotilla"
# dist.sh leaves a package out if it lacks a tool. A release does not.
PACKAGES = (
    "flotilla-client-*.tgz",
    "flotilla-node-linux-*.tgz",
    "flotilla-socket.io-*.tgz",
    "flotilla_node-*.whl",
    "flotilla_worker-*.whl",
)


def read(path: str) -> str:
    return (ROOT / path).read_text(encoding="utf-8")


def find(path: str, pattern: str) -> str:
    found = re.search(pattern, read(path), re.MULTILINE)
    return found[1] if found else "none"


def run(*command: str | Path) -> None:
    # Without this variable, podman drops the health check of the image.
    if subprocess.run(command, cwd=ROOT, env=os.environ | {"BUILDAH_FORMAT": "docker"}, check=False).returncode:
        sys.exit(f"{' '.join(map(str, command))} has failed")


def output(*command: str | Path) -> str | None:
    """Returns None if the command is missing or fails."""
    try:
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.strip()
    except (OSError, subprocess.CalledProcessError):
        return None


def agreed_version(others: dict[str, str]) -> str:
    """Fails unless all parts, and the `others`, have the version of the workspace."""
    workspace = tomllib.loads(read("Cargo.toml"))["workspace"]
    version: str = workspace["package"]["version"]
    crates = {name: crate for name, crate in workspace["dependencies"].items() if name.startswith("flotilla")}
    versions = others | {
        **{f"Cargo.toml: {name}": crate["version"] for name, crate in crates.items() if "version" in crate},
        "workers/client/package.json": json.loads(read("workers/client/package.json"))["version"],
        "workers/node/package.json": json.loads(read("workers/node/package.json"))["version"],
        "workers/python/pyproject.toml": tomllib.loads(read("workers/python/pyproject.toml"))["project"]["version"],
        "Chart.yaml: version": find("deploy/helm/flotilla/Chart.yaml", r'^version: "?([^"\s]+)'),
        "Chart.yaml: appVersion": find("deploy/helm/flotilla/Chart.yaml", r'^appVersion: "?([^"\s]+)'),
        "deploy/kubernetes/flotilla.yaml": find("deploy/kubernetes/flotilla.yaml", r"image: flotilla:(\S+)"),
        "CHANGELOG.md": find("CHANGELOG.md", r"^## (\S+)"),
    }
    if wrong := [f"  {place} has {found}" for place, found in versions.items() if found != version]:
        sys.exit("\n".join([f"Cargo.toml has the version {version}, but", *wrong]))
    return version


def choose_engine() -> str:
    working = (engine for engine in ("docker", "podman") if output(engine, "info") is not None)
    return os.environ.get("ENGINE") or next(working, "none")


def collect(program: Path, site: Path, directory: Path, version: str, engine: str) -> None:
    run("env", "FOR_REGISTRY=1", ROOT / "deploy/dist.sh", program, directory)
    if missing := [pattern for pattern in PACKAGES if not any(directory.glob(pattern))]:
        sys.exit(f"the release lacks {', '.join(missing)}")
    run("helm", "package", CHART, "--destination", directory)
    manual = f"manual-{version}"
    as_root = ("--owner=root:0", "--group=root:0", "--sort=name")
    run("tar", *as_root, f"--transform=s,^\\.,{manual},S", "-C", site, "-czf", directory / f"{manual}.tar.gz", ".")
    if engine != "none":
        image = f"flotilla:{version}"
        run(engine, "build", "--file", "deploy/Dockerfile", "--tag", image, ".")
        run(engine, "save", "--output", directory / f"image-{version}-linux-{platform.machine()}.tar", image)

    files = sorted(path for path in directory.iterdir() if path.name != "SHA256SUMS")
    sums = "".join(f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in files)
    (directory / "SHA256SUMS").write_text(sums, encoding="utf-8")


def release(program: Path, site: Path, directory: Path) -> None:
    said = output(program, "--version") or sys.exit(f"there is no program {program}: run make build")
    version = agreed_version({str(program): said.split()[-1]})
    if not (site / "index.html").is_file():
        sys.exit(f"there is no site in {site}: run make site")
    if not shutil.which("helm"):
        sys.exit("packing the chart needs Helm")
    if directory.exists() and any(directory.iterdir()):
        sys.exit(f"{directory} is not empty")

    # A failure leaves nothing that looks like a release.
    engine = choose_engine()
    directory.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=directory.parent) as work:
        collect(program, site, Path(work), version, engine)
        for path in Path(work).iterdir():
            path.rename(directory / path.name)

    print(f"\nFlotilla {version} is in {directory}:", *sorted(os.listdir(directory)), sep="\n  ")
    if engine == "none":
        print("NOT BUILT: the image. It needs Docker or Podman.")
    if "not released" in find("CHANGELOG.md", r"^## (.*)"):
        print("NOT READY: CHANGELOG.md says that this version is not released.")
    if output("git", "status", "--porcelain"):
        print("NOT READY: the checkout has changes that are not committed.")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["--versions"]:
            agreed_version({})
        case [_, _, _] as paths:
            release(*(Path(path).resolve() for path in paths))
        case _:
            sys.exit(__doc__)
