"""Extends `api.rs`: a program that names every public path of each release, and lists all fields and variants.

    write_api.py flotilla.json

The input is rustdoc's JSON; README.md has the command. Only lines that no earlier release has are added.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Item = dict[str, Any]

CRATE = json.loads(Path(sys.argv[1]).read_text())
API = Path(__file__).with_name("api.rs")
# Only the code that the macros of the same version generate names these.
MACRO_MODULES = ("glue", "api_macro", "controller_macro")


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
        if name in MACRO_MODULES:
            continue
        yield f"{prefix}::{name}", target
        if target and "module" in target["inner"]:
            yield from paths(target, f"{prefix}::{name}")


def is_open(of: Item) -> bool:
    return "non_exhaustive" in of["attrs"]


def pattern(path: str, of: Item) -> str:
    """A pattern that names all public fields of a struct or a variant."""
    shape = kind(of)[1]["kind"]
    if isinstance(shape, str):
        return path
    [(form, fields)] = shape.items()
    if form == "tuple":
        return f"{path} {{ .. }}" if None in fields else f"{path}({', '.join('_' for _ in fields)})"
    names = [f"{item(field)['name']}: _" for field in fields["fields"]]
    rest = [".."] if fields["has_stripped_fields"] or is_open(of) else []
    return f"{path} {{ {', '.join(names + rest)} }}"


def has_type_parameters(of: Item) -> bool:
    return any("lifetime" not in each["kind"] for each in kind(of)[1].get("generics", {}).get("params", []))


def checks(path: str, of: Item) -> Iterator[str]:
    """Statements about a struct or an enum. Generic types and methods would need arguments, and are left out."""
    name, inner = kind(of)
    if name not in ("struct", "enum") or has_type_parameters(of):
        return
    if name == "enum":
        arms = [pattern(f"T::{item(each)['name']}", item(each)) for each in inner["variants"]]
        arms += ["_"] * is_open(of)
    else:
        arms = [pattern("T", of)]
    blocks = [item(each)["inner"]["impl"] for each in inner["impls"]]
    members = [item(each) for block in blocks if not block["trait"] for each in block["items"]]
    names = sorted(f"T::{member['name']}" for member in members if not has_type_parameters(member))
    if arms != ["T { .. }"] or names:
        body = f"match value {{ {' | '.join(arms)} => () }}" + "".join(f" let _ = {name};" for name in names)
        yield f"const _: () = {{ use {path} as T; fn check(value: T) {{ {body} }} }};"


def statements() -> Iterator[str]:
    seen: set[int] = set()
    for path, target in sorted(paths(item(CRATE["root"]), "flotilla"), key=lambda found: found[0]):
        yield f"use {path} as _;"
        if target and target["id"] not in seen:
            seen.add(target["id"])
            yield from checks(path, target)


def main() -> None:
    lines = API.read_text().splitlines()
    heading = f"// {CRATE['crate_version']}"
    if heading in lines:
        sys.exit(f"{API} already has the release {CRATE['crate_version']}")
    new = [line for line in statements() if line not in lines]
    API.write_text("\n".join([*lines, "", heading, *new, ""]))


main()
