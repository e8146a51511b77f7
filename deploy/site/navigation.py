"""Derives the navigation of the site from the lists in docs/README.md, and from the links between the pages."""

import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from copy_docs import CODE_OR_LINK, ROOT

DOCS = ROOT / "docs"
INDEX = DOCS / "README.md"
# These pages stand before and after the groups.
FIRST = [ROOT / "README.md", INDEX]
LAST = [ROOT / "SECURITY.md"]
# The site must have these pages too.
BESIDE_CODE = [ROOT / "workers/PROTOCOL.md", ROOT / "workers/client/PROTOCOL.md", ROOT / "proto/FORMATS.md"]
# This section of the index is no group.
QUESTIONS = "Common questions"


@dataclass
class Entry:
    page: Path
    children: list["Entry"] = field(default_factory=list)


def links(page: Path, text: str | None = None) -> Iterator[tuple[Path, bool]]:
    """The target of each link in the page, or in this part of it, and whether the link has an anchor."""
    for _, link, anchor in CODE_OR_LINK.findall(page.read_text(encoding="utf-8") if text is None else text):
        if link:
            yield Path(os.path.normpath(page.parent / link)), bool(anchor)


def rows_of_index() -> Iterator[tuple[str, Path, bool]]:
    """The links of the lists, each with its group. A heading starts a group."""
    group = None
    for line in INDEX.read_text(encoding="utf-8").splitlines():
        if line.startswith("## "):
            group = line.removeprefix("## ")
        if group and group != QUESTIONS and line.startswith("- "):
            yield from ((group, target, has_anchor) for target, has_anchor in links(INDEX, line))


def groups() -> dict[str, list[Entry]]:
    """Places each page once. Ends the program if a page of docs/ has no place."""
    placed = {*FIRST, *LAST}

    def place(page: Path, entries: list[Entry]) -> None:
        if page.suffix == ".md" and page not in placed:
            if not page.is_file():
                raise SystemExit(f"a link leads to {page.relative_to(ROOT)}, which does not exist")
            placed.add(page)
            entries.append(Entry(page))

    def is_chapter(page: Path) -> bool:
        """Whether the README.md of its folder in docs/ lists the page."""
        readme = page.with_name("README.md")
        return DOCS in page.parent.parents and page != readme and readme.is_file()

    def add_children(entry: Entry) -> None:
        for target, _ in links(entry.page):
            is_own = is_chapter(target) and entry.page == target.with_name("README.md")
            if is_own or DOCS not in target.parents:
                place(target, entry.children)
        for child in entry.children:
            add_children(child)

    rows = list(rows_of_index())
    linked_whole = {target for _, target, has_anchor in rows if not has_anchor}
    found: dict[str, list[Entry]] = {}
    for group, target, has_anchor in rows:
        if not is_chapter(target) and not (has_anchor and target in linked_whole):
            place(target, found.setdefault(group, []))
    for entries in found.values():
        for entry in entries:
            add_children(entry)

    pages = {*DOCS.rglob("*.md"), *BESIDE_CODE}
    if missing := sorted(str(page.relative_to(ROOT)) for page in pages - placed):
        raise SystemExit(
            f"not in the navigation: {', '.join(missing)}\n"
            "Link each page from a list in docs/README.md, or from the README.md of its folder."
        )
    return found


def walk(entries: list[Entry], depth: int = 0) -> Iterator[tuple[Path, int]]:
    """Each page with its depth, in the order of the navigation."""
    for entry in entries:
        yield entry.page, depth
        yield from walk(entry.children, depth + 1)
