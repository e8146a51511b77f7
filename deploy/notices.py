#!/usr/bin/env python3
"""Prints the licences of all that the program contains. Fails for a licence that a package of ours cannot carry.

notices.py [TARGET]     a target of Rust; by default that of this machine
"""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]

# These ask only for a notice. MPL-2.0 also asks that recipients learn where the source is.
ALLOWED = {"0BSD", "Apache-2.0", "BSD-2-Clause", "BSD-3-Clause", "ISC", "MIT", "MPL-2.0", "Unicode-3.0", "Zlib"}
NOTICE_NAME = re.compile(r"(licen[cs]e|copying|copyright|notice)([-_.].*)?(?<!\.rs)", re.IGNORECASE)
RULE = "=" * 100

# A package in the output of `cargo metadata`.
Crate = dict[str, Any]


def is_allowed(expression: str) -> bool:
    """Whether an SPDX expression can be met with the allowed licences. Older crates write `/` for `OR`."""
    if inner := re.search(r"\(([^()]*)\)", expression):
        return is_allowed(expression.replace(inner[0], "MIT" if is_allowed(inner[1]) else "refused"))
    return any(
        all(term.split(" WITH ")[0].strip().removesuffix("+") in ALLOWED for term in choice.split(" AND "))
        for choice in re.split(r" OR |/", expression)
    )


def output(*command: str) -> str:
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(f"{' '.join(command)} has failed")
    return done.stdout.strip()


def linked_crates(target: str) -> list[Crate]:
    """The crates of others in the program for this target. Macros and build tools do not become part of it."""
    options = ["--locked", "--package=flotilla", "--edges=normal,no-proc-macro", "--prefix=none"]
    tree = output("cargo", "--quiet", "tree", *options, f"--target={target}")
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    metadata = json.loads(
        output("cargo", "--quiet", "metadata", "--locked", "--format-version=1", f"--filter-platform={target}")
    )
    others = (crate for crate in metadata["packages"] if crate["id"] not in metadata["workspace_members"])
    return [crate for crate in others if (crate["name"], crate["version"]) in linked]


def notice_files(crate: Crate) -> list[Path]:
    """Also finds those of the code that a crate bundles, such as jemalloc."""
    paths = Path(crate["manifest_path"]).parent.rglob("*")
    return sorted(path for path in paths if NOTICE_NAME.fullmatch(path.name) and path.is_file())


def licence_texts(crate: Crate, crates: list[Crate]) -> list[Path]:
    """Some crates are published without the text. It then comes from the same repository, or is that of Apache."""
    if files := notice_files(crate):
        return files
    for other in crates:
        is_related = crate["repository"] and all(other[key] == crate[key] for key in ("repository", "license"))
        if is_related and (files := notice_files(other)):
            return files
    return [ROOT / "LICENSE"] if "Apache-2.0" in re.split(r" OR |/", crate["license"]) else []


def web_notices() -> str:
    text = (ROOT / "node/web/NOTICES").read_text(encoding="utf-8")
    for name, version in json.loads((ROOT / "node/web/package.json").read_bytes())["dependencies"].items():
        if f"{name} {version}" not in text:
            sys.exit(f"node/web/NOTICES is not for {name} {version}: list the packages that this version bundles")
    return text


def notices(crates: list[Crate]) -> str:
    """The list of the parts, and then each different text once."""
    entries = ["The Rust standard library: MIT OR Apache-2.0, and Unicode-3.0\n    The Rust Project Developers"]
    unicode = Path(output("rustc", "--print=sysroot")).glob("share/doc/rust/licenses/Unicode-3.0.txt")
    files = [("the Rust standard library", path) for path in (ROOT / "LICENSE", *unicode)]
    source_notices = []
    for crate in crates:
        name, licence = f"{crate['name']} {crate['version']}", crate["license"] or "no SPDX expression"
        if not is_allowed(licence):
            sys.exit(f"{name} has the licence {licence}. Replace the crate, or extend ALLOWED in deploy/notices.py")
        if not (paths := licence_texts(crate, crates)):
            sys.exit(f"{name} has no file with the text of its licence, {licence}")
        files += [(name, path) for path in paths]
        entries.append("\n    ".join(filter(None, [f"{name}: {licence}", *crate["authors"], crate["repository"]])))
        if "MPL" in licence:
            source_notices.append(f"    {name}: https://crates.io/crates/{crate['name']}/{crate['version']}")

    texts: dict[str, tuple[str, dict[str, None]]] = {}
    for name, path in files:
        text = path.read_text(encoding="utf-8", errors="replace").strip("\n")
        texts.setdefault(" ".join(text.split()), (text, {}))[1][name] = None
    head = "Flotilla is under the Apache License 2.0. The program also contains the following works of others."
    if source_notices:
        head += "\n\nThese are under the Mozilla Public License 2.0, and unchanged. You can get their source code at:\n"
        head += "\n".join(source_notices)
    sections = [head, "\n".join(entries), web_notices()]
    sections += ["".join(f"For {name}\n" for name in names) + f"\n{text}" for text, names in texts.values()]
    return f"\n\n{RULE}\n".join(sections) + "\n"


if __name__ == "__main__":
    chosen = sys.argv[1] if sys.argv[1:] else output("rustc", "--print=host-tuple")
    sys.stdout.buffer.write(notices(linked_crates(chosen)).encode())
