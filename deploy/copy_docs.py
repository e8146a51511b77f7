#!/usr/bin/env python3
"""Copies files of the checkout into a package, and fits the links of the pages to their new places.

copy_docs.py DIRECTORY PATH[=PATH_IN_DIRECTORY]...
"""

import os
import re
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
# Code comes first, because nothing in it is a link.
CODE_OR_LINK = re.compile(r"```.*?```|`[^`\n]*`|!?\[((?:[^\[\]`]|`[^`]*`)*)\]\(([^)#:\s]+)(#[^)]*)?\)", re.DOTALL)


def relink(page: Path, places: dict[Path, Path]) -> str:
    """A link to a file that the package lacks becomes a text with its path."""

    def replace(found: re.Match[str]) -> str:
        text, link, _anchor = found.groups()
        if link is None:
            return found[0]
        target = Path(os.path.normpath(page.parent / link))
        if target not in places:
            path = target.relative_to(ROOT)
            return f"{text} (in the source code)" if str(path) in text else f"{text} (`{path}` in the source code)"
        return found[0].replace(f"]({link}", f"]({os.path.relpath(places[target], places[page].parent)}")

    return CODE_OR_LINK.sub(replace, page.read_text(encoding="utf-8"))


def copy(directory: Path, arguments: list[str]) -> None:
    places = {}
    for argument in arguments:
        source, _, place = argument.partition("=")
        for path in (ROOT / source, *(ROOT / source).rglob("*")):
            places[path] = directory / (place or source) / path.relative_to(ROOT / source)
    for path, new_path in places.items():
        new_path.parent.mkdir(parents=True, exist_ok=True)
        if path.suffix == ".md":
            new_path.write_text(relink(path, places), encoding="utf-8")
        elif not path.is_dir():
            shutil.copyfile(path, new_path)


if __name__ == "__main__":
    copy(Path(sys.argv[1]), sys.argv[2:])
