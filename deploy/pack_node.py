#!/usr/bin/env python3
"""Packs the program for npm and for pip, and prints the names of the files. dist.sh calls this.

pack_node.py FOLDER DIRECTORY VERSION MACHINE [GLIBC [Linux|macOS|Windows [musl]]]

FOLDER has the program, LICENSE and THIRD-PARTY-NOTICES. GLIBC is the oldest version that the program runs with.
With `musl`, the packages are only for Linux without glibc.
NPM_PLATFORMS, such as "linux-x64 darwin-arm64", names the further platforms of a release.
With FOR_REGISTRY=1, the launcher fetches its program from a registry of npm. Otherwise both are installed from files.
"""

import base64
import gzip
import hashlib
import io
import json
import os
import stat
import sys
import tarfile
import zipfile
from dataclasses import dataclass
from pathlib import Path

NPM_NAME = "@flotilla/node"
NPM_PROCESSORS = {"x86_64": "x64", "aarch64": "arm64", "arm64": "arm64"}
NPM_SYSTEMS = {"Linux": "linux", "macOS": "darwin", "Windows": "win32"}
SUMMARY = "The program of Flotilla, a clustered Socket.IO server"
LICENCES = ("LICENSE", "THIRD-PARTY-NOTICES")
# npm gives all files this time, so that the same content has the same checksum.
NPM_TIME = 499_162_500

# The content of each file of a package, by its path.
Files = dict[str, bytes]


@dataclass
class Build:
    folder: Path
    version: str
    machine: str
    # Empty for a static program, and outside Linux.
    glibc: str = ""
    system: str = "Linux"
    # "musl" for a static program that is released beside one for glibc.
    variant: str = ""
    # A further program, which the first one starts.
    helper: str = ""
    # The level of zlib.
    compression: int = 6

    @property
    def program(self) -> str:
        return "flotilla.exe" if self.system == "Windows" else "flotilla"

    @property
    def programs(self) -> list[str]:
        return [self.program, self.helper] if self.helper else [self.program]

    def read(self, name: str) -> bytes:
        return (self.folder / name).read_bytes()


def mode(path: str) -> int:
    return 0o755 if Path(path).stem == "flotilla" else 0o644


def readme(name: str, usage: str) -> str:
    return (
        f"# {name}\n\n{SUMMARY}. {usage}\n\n"
        "Flotilla is under the Apache License 2.0. The program contains works of others, which the file\n"
        "THIRD-PARTY-NOTICES in its package lists.\n"
    )


def pack_for_npm(directory: Path, build: Build, name: str, fields: dict[str, object], files: Files) -> Path:
    manifest = {"name": name, "version": build.version, "description": SUMMARY, "license": "Apache-2.0"} | fields
    files = {"package.json": f"{json.dumps(manifest, indent=2)}\n".encode()} | files
    path = directory / f"{name.removeprefix('@').replace('/', '-')}-{build.version}.tgz"
    with (
        gzip.GzipFile(path, "wb", compresslevel=build.compression, mtime=0) as packed,
        tarfile.open(fileobj=packed, mode="w") as archive,
    ):
        for file, content in files.items():
            entry = tarfile.TarInfo(f"package/{file}")
            entry.size, entry.mode, entry.mtime = len(content), mode(file), NPM_TIME
            archive.addfile(entry, io.BytesIO(content))
    return path


def dependencies(names: list[str], version: str) -> dict[str, object]:
    """pnpm and Yarn fail if the registry lacks an optional dependency. A peer is installed beside the launcher."""
    versions = dict.fromkeys(names, version)
    if os.environ.get("FOR_REGISTRY") == "1":
        return {"optionalDependencies": versions}
    return {"peerDependencies": versions, "peerDependenciesMeta": {name: {"optional": True} for name in names}}


def npm_packages(directory: Path, build: Build) -> list[Path]:
    """The launcher, and the package with the program. npm installs only the one that fits the machine."""
    system, processor = NPM_SYSTEMS[build.system], NPM_PROCESSORS[build.machine]
    name = "-".join(filter(None, [NPM_NAME, system, processor, build.variant]))
    names = sorted({name, *(f"{NPM_NAME}-{platform}" for platform in os.environ.get("NPM_PLATFORMS", "").split())})
    launcher: dict[str, object] = {
        "bin": {"flotilla": "flotilla.js"},
        "engines": {"node": ">=26"},
        **dependencies(names, build.version),
    }
    launcher_files = {
        "flotilla.js": (Path(__file__).parent / "npm/flotilla.js").read_bytes(),
        "LICENSE": build.read("LICENSE"),
        "README.md": readme(NPM_NAME, "After the installation, `npx flotilla --help` lists its commands.").encode(),
    }
    # Yarn must unpack the package, or the program cannot be started.
    program: dict[str, object] = {"os": [system], "cpu": [processor], "preferUnplugged": True}
    if build.glibc:
        program |= {"libc": ["glibc"], "minimumGlibc": build.glibc}
    elif build.variant:
        program["libc"] = [build.variant]
    program_files = {file: build.read(file) for file in (*build.programs, *LICENCES)}
    program_files["README.md"] = readme(name, f"The package `{NPM_NAME}` runs it.").encode()
    return [
        pack_for_npm(directory, build, NPM_NAME, launcher, launcher_files),
        pack_for_npm(directory, build, name, program, program_files),
    ]


def wheel_platforms(build: Build) -> list[str]:
    if build.system == "Windows":
        return ["win_amd64"]
    if build.system == "macOS":
        systems = ["macosx_11_0"]
    elif build.glibc:
        systems = [f"manylinux_{build.glibc.replace('.', '_')}"]
        # pip before 20.3, as on Ubuntu 20.04, knows only this name.
        if build.glibc == "2.17":
            systems.append("manylinux2014")
    elif build.variant:
        systems = ["musllinux_1_1"]
    else:
        systems = ["manylinux_2_17", "musllinux_1_1"]
    return [f"{system}_{build.machine}" for system in systems]


def wheel(directory: Path, build: Build) -> Path:
    """A wheel without Python code. pip copies its script, the program, to the other commands of the environment."""
    platforms = wheel_platforms(build)
    name = f"flotilla_node-{build.version}"
    metadata = [
        "Metadata-Version: 2.4",
        "Name: flotilla-node",
        f"Version: {build.version}",
        f"Summary: {SUMMARY}",
        "License-Expression: Apache-2.0",
        *(f"License-File: {file}" for file in LICENCES),
        "Description-Content-Type: text/markdown",
        "",
        readme("flotilla-node", "After the installation, `flotilla --help` lists its commands."),
    ]
    tags = "".join(f"Tag: py3-none-{platform}\n" for platform in platforms)
    files = {
        **{f"{name}.data/scripts/{file}": build.read(file) for file in build.programs},
        **{f"{name}.dist-info/licenses/{file}": build.read(file) for file in LICENCES},
        f"{name}.dist-info/METADATA": "\n".join(metadata).encode(),
        f"{name}.dist-info/WHEEL": f"Wheel-Version: 1.0\nGenerator: flotilla\nRoot-Is-Purelib: false\n{tags}".encode(),
    }
    record = ""
    for file, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
        record += f"{file},sha256={digest},{len(content)}\n"
    files[f"{name}.dist-info/RECORD"] = f"{record}{name}.dist-info/RECORD,,\n".encode()

    path = directory / f"{name}-py3-none-{'.'.join(platforms)}.whl"
    with zipfile.ZipFile(path, "w") as archive:
        for file, content in files.items():
            entry = zipfile.ZipInfo(file)
            entry.external_attr = (stat.S_IFREG | mode(file)) << 16
            archive.writestr(entry, content, zipfile.ZIP_DEFLATED, build.compression)
    return path


def main(
    folder: str, directory: str, version: str, machine: str, glibc: str = "", system: str = "Linux", variant: str = ""
) -> None:
    build = Build(Path(folder), version, machine, glibc, system, variant)
    if build.machine not in NPM_PROCESSORS:
        print(f"the node is not packed for npm and pip on {build.machine}", file=sys.stderr)
        return
    for path in (*npm_packages(Path(directory), build), wheel(Path(directory), build)):
        print(path.name)


if __name__ == "__main__":
    main(*sys.argv[1:])
