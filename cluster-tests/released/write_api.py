"""Writes `api.rs`: a program that names each path, field, variant and method that a release's rustdoc shows.

    write_api.py flotilla.json

The input is rustdoc's JSON; README.md has the command.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Item = dict[str, Any]

CRATE = json.loads(Path(sys.argv[1]).read_text())
API = Path(__file__).with_name("api.rs")
HEADER = """\
// The names that the rustdoc of {version} shows. write_api.py writes this file: do not edit it.
// Types may gain fields and variants. A name may go only if the changelog's upgrade steps list it.

macro_rules! field {{
    ($owner:path, $name:tt) => {{ const _: fn() = || drop(|value| matches!(value, $owner {{ $name: _, .. }})); }};
}}
macro_rules! variant {{
    ($variant:path) => {{ const _: fn() = || drop(|value| matches!(value, $variant {{ .. }})); }};
}}
macro_rules! method {{
    ($method:path) => {{ const _: fn() = || drop($method); }};
}}
"""


def item(number: int) -> Item:
    found: Item = CRATE["index"][str(number)]
    return found


def kind(of: Item) -> tuple[str, Any]:
    [(name, inner)] = of["inner"].items()
    return name, inner


def paths(module: Item, prefix: str) -> Iterator[tuple[str, Item | None]]:
    """Each path below a module, with its item. An item of another crate is None."""
    for member in map(item, module["inner"]["module"]["items"]):
        name: str = member["name"]
        target: Item | None = member
        if use := member["inner"].get("use"):
            name, target = use["name"], CRATE["index"].get(str(use["id"]))
            if use["is_glob"]:
                assert target, f"{prefix} has all names of another crate's module"
                yield from paths(target, prefix)
                continue
        yield f"{prefix}::{name}", target
        if target and "module" in target["inner"]:
            yield from paths(target, f"{prefix}::{name}")


def fields(path: str, of: Item) -> Iterator[str]:
    """The public fields of a struct or a variant. Those of a tuple have numbers as their names."""
    shape = kind(of)[1]["kind"]
    if isinstance(shape, str):
        return
    [(form, inner)] = shape.items()
    for number in inner if form == "tuple" else inner["fields"]:
        if number is not None:
            yield f"field!({path}, {item(number)['name']});"


def has_type_parameters(of: Item) -> bool:
    return any("lifetime" not in each["kind"] for each in kind(of)[1].get("generics", {}).get("params", []))


def checks(path: str, of: Item) -> Iterator[str]:
    """Statements about a struct or an enum. Generic types and methods would need arguments, and are left out."""
    name, inner = kind(of)
    if name not in ("struct", "enum") or has_type_parameters(of):
        return
    if name == "struct":
        yield from fields(path, of)
    for variant in map(item, inner.get("variants", [])):
        yield f"variant!({path}::{variant['name']});"
        yield from fields(f"{path}::{variant['name']}", variant)
    blocks = [item(each)["inner"]["impl"] for each in inner["impls"]]
    members = [item(each) for block in blocks if not block["trait"] for each in block["items"]]
    yield from sorted(f"method!({path}::{member['name']});" for member in members if not has_type_parameters(member))


def statements() -> Iterator[str]:
    seen: set[int] = set()
    for path, target in sorted(paths(item(CRATE["root"]), "flotilla"), key=lambda found: found[0]):
        yield f"use {path} as _;"
        if target and target["id"] not in seen:
            seen.add(target["id"])
            yield from checks(path, target)


API.write_text("\n".join([HEADER.format(version=CRATE["crate_version"]), *statements(), ""]))
