#!/usr/bin/env python3
"""Builds the site: the manual by mdBook, the reference of the HTTP API, and a copy of rustdoc's output.

[MDBOOK=PROGRAM] build.py RUSTDOC_DIRECTORY SITE_DIRECTORY
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import http_reference
import navigation
from copy_docs import ROOT, relink
from navigation import DOCS, Entry

HERE = Path(__file__).resolve().parent
OPENAPI = ROOT / "node/src/push/openapi.json"
# Pages that exist only in the site. They end the group that has the settings.
HTTP_API = DOCS / "http-api.md"
RUST_API = DOCS / "rust-api.md"
# The sections that lead to these pages in the site, with the paragraph that they get.
POINTERS = {
    DOCS / "reference/http-api.md": (
        "## Calls",
        "The [reference of the HTTP API](../http-api.md) has each field with its bounds.",
    ),
    DOCS / "getting-started/rust.md": (
        "## API reference",
        "**[Open rustdoc on this site](../../rustdoc/flotilla/index.html)**",
    ),
}
BACK_TO_MANUAL = (
    '<a href="{}" style="position: fixed; right: 16px; bottom: 16px; z-index: 10; padding: 6px 14px; '
    'border-radius: 18px; background: #0b6e8f; color: #fff; font-family: sans-serif">Back to the manual</a>'
)


def place_of(path: Path) -> Path:
    """The place of a file in the site. Browsers show a source file only under the name of a text file."""
    path = path.relative_to(ROOT)
    if path.name == "README.md":
        return path.with_name("index.md")
    return path if path.suffix in {".md", ".svg", ".png", ".json"} else path.with_name(f"{path.name}.txt")


def rust_reference(rustdoc: Path) -> str:
    """Lists the items of rustdoc by module, so that the search of the manual finds them."""
    modules: dict[str, list[str]] = {}
    items = (rustdoc / "flotilla/all.html").read_text(encoding="utf-8")
    for link, folder, name in re.findall(r'<li><a href="(((?:\w+/)*)\w+\.(\w+)\.html)">', items):
        modules.setdefault(f"flotilla/{folder}", []).append(f"[`{name}`](../rustdoc/flotilla/{link})")
    blocks = [
        "# Rust API",
        "**[Open rustdoc](../rustdoc/flotilla/index.html).** It describes each item of the crate `flotilla`, and its "
        "own search also finds methods. The [Rust guide](getting-started/rust.md#next-steps) explains them by task.",
    ]
    for folder, names in sorted(modules.items()):
        blocks += [f"## `{folder.rstrip('/').replace('/', '::')}`", ", ".join(sorted(names, key=str.lower))]
    return "\n\n".join(blocks) + "\n"


def with_pointer(page: Path, text: str) -> str:
    if page not in POINTERS:
        return text
    heading, paragraph = POINTERS[page]
    if f"\n{heading}\n" not in text:
        raise SystemExit(f"{page.relative_to(ROOT)} lacks the heading `{heading}`, which POINTERS in {__file__} names")
    return text.replace(f"\n{heading}\n", f"\n{heading}\n\n{paragraph}\n", 1)


def summary(groups: dict[str, list[Entry]], texts: dict[Path, str]) -> str:
    """The navigation, as mdBook reads it. Each page has the title of its first line."""

    def link(page: Path) -> str:
        title = texts[page].partition("\n")[0].removeprefix("# ")
        return f"[{title}]({place_of(page)})"

    lines = ["# Summary", "", *map(link, navigation.FIRST)]
    for group, entries in groups.items():
        lines += ["", f"# {group}", ""]
        lines += [f"{'  ' * depth}- {link(page)}" for page, depth in navigation.walk(entries)]
    return "\n".join([*lines, "", "---", "", *map(link, navigation.LAST), ""])


def write_sources(folder: Path, rustdoc: Path) -> None:
    """Writes the pages, and the files that they link to. A link to a folder becomes a text with its path."""
    groups = navigation.groups()
    pages = [*navigation.FIRST, *navigation.LAST]
    pages += [page for entries in groups.values() for page, _ in navigation.walk(entries)]
    linked = {target for page in pages for target, _ in navigation.links(page)}
    if missing := sorted(os.path.relpath(target, ROOT) for target in linked if not target.exists()):
        raise SystemExit(f"links lead to files that do not exist: {', '.join(missing)}")
    files = {target for target in linked if target.is_file() and target.suffix != ".md"}
    places = {path: folder / place_of(path) for path in (*pages, *files)}
    places[OPENAPI] = folder / "docs/openapi.json"

    texts = {page: with_pointer(page, relink(page, places)) for page in pages}
    texts[HTTP_API] = http_reference.page(OPENAPI.read_text(encoding="utf-8"))
    texts[RUST_API] = rust_reference(rustdoc)
    references = next(
        entries for entries in groups.values() if any(it.page == DOCS / "reference/configuration.md" for it in entries)
    )
    references += [Entry(HTTP_API), Entry(RUST_API)]

    for place in places.values():
        place.parent.mkdir(parents=True, exist_ok=True)
    for file in {*files, OPENAPI}:
        shutil.copyfile(file, places[file])
    for page, text in texts.items():
        (folder / place_of(page)).write_text(text, encoding="utf-8")
    (folder / "SUMMARY.md").write_text(summary(groups, texts), encoding="utf-8")


def run_mdbook(book: Path, site: Path) -> None:
    """A warning is an error: mdBook warns of text that it takes for HTML, and that readers would not see."""
    for name in "book.toml", "site.css", "site.js":
        shutil.copyfile(HERE / name, book / name)
    command = [os.environ.get("MDBOOK", "mdbook"), "build", str(book), "--dest-dir", str(site)]
    result = subprocess.run(command, env={**os.environ, "MDBOOK_LOG": "warn"}, stderr=subprocess.PIPE, text=True)
    if result.returncode != 0 or result.stderr:
        raise SystemExit(f"mdbook: {result.stderr}")


def copy_rustdoc(rustdoc: Path, site: Path) -> None:
    shutil.copytree(rustdoc, site / "rustdoc", ignore=shutil.ignore_patterns(".lock"))
    for page in (site / "rustdoc").rglob("*.html"):
        link = BACK_TO_MANUAL.format(os.path.relpath(site / "docs/getting-started/rust.html", page.parent))
        page.write_text(page.read_text(encoding="utf-8").replace("</body>", f"{link}</body>"), encoding="utf-8")
    # rustdoc's pages for help and settings link to this file.
    (site / "rustdoc/index.html").write_text('<meta http-equiv="refresh" content="0; url=flotilla/index.html">\n')


def build(rustdoc: Path, site: Path) -> None:
    with tempfile.TemporaryDirectory() as book:
        write_sources(Path(book) / "src", rustdoc)
        run_mdbook(Path(book), site)
    copy_rustdoc(rustdoc, site)
    print(f"open {(site / 'index.html').as_uri()}")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        raise SystemExit(__doc__)
    build(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve())
