#!/usr/bin/env python3
"""Finds the crates that `make programs` has built, so that a program outside the workspace can use them as they are.

Cargo would compile the node and some of its dependencies again for such a program.

    crates.py MANIFEST    prints, as JSON, the flags of rustc that give a program the dependencies of this Cargo.toml
"""

import json
import sys
import tomllib
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
# What cargo has said while it built the programs.
MESSAGES = ROOT / "target/programs.json"


def library(messages: list[dict[str, Any]], name: str, version: str | None) -> Path:
    """The build of a crate whose version begins like `version`."""
    found = [
        (message["profile"]["opt_level"], file)
        for message in messages
        if message["reason"] == "compiler-artifact" and message["target"]["name"] == name
        if version is None or f"@{version}." in f"{message['package_id']}."
        for file in message["filenames"]
        if file.endswith(".rlib")
    ]
    if not found:
        sys.exit(f"the workspace has no crate {name} {version or ''}")
    # A crate that macros or build scripts use has a second build, which is not optimised.
    return Path(max(found)[1])


def rustc_flags(manifest: Path) -> list[str]:
    messages = [json.loads(line) for line in MESSAGES.read_text().splitlines()]
    files = [Path(file) for message in messages for file in message.get("filenames", [])]
    flags = sorted({f"-Ldependency={file.parent}" for file in files if file.name.startswith("lib")})
    for package, source in tomllib.loads(manifest.read_text())["dependencies"].items():
        name = package.replace("-", "_")
        version = source if isinstance(source, str) else source.get("version")
        code = library(messages, name, version)
        flags += [f"--extern={name}={file}" for file in (code, code.with_suffix(".rmeta"))]
    return flags


if __name__ == "__main__":
    print(json.dumps(rustc_flags(Path(sys.argv[1]))))
