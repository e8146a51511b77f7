"""Names the program of this process by its entry module. The nodes refuse a worker of another program."""

import functools
import hashlib
import os
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from types import FrameType
from typing import Any

MAX_BYTES = 64
HASH_LENGTH = 12
# These packages create a server on behalf of their caller.
HELPERS = ("flask_socketio", "flotilla_preload", "flotilla_socketio", "flotilla_worker", "socketio")


def program_name() -> str:
    """Empty if the worker may join any program. The caller must be the code that creates the server."""
    name = os.environ.get("FLOTILLA_PROGRAM")
    if name is None:
        name = "" if os.environ.get("FLOTILLA_APPLICATION") else guess_program()
    return shortened(name.strip())


def channel_name(manager: object) -> str:
    """The channel of a message queue. Empty if it has none."""
    channel = getattr(manager, "channel", None)
    return shortened(channel) if isinstance(channel, str) else ""


def ignores_channel() -> bool:
    """Whether the user has said which workers belong together, so that their channels may differ."""
    return "FLOTILLA_PROGRAM" in os.environ or bool(os.environ.get("FLOTILLA_APPLICATION"))


def shortened(name: str) -> str:
    encoded = name.encode(errors="replace")
    if len(encoded) <= MAX_BYTES:
        return encoded.decode()
    end = encoded[HASH_LENGTH + 1 - MAX_BYTES :].decode(errors="ignore")
    return f"{hashlib.sha256(encoded).hexdigest()[:HASH_LENGTH]}-{end}"


@functools.cache
def guess_program() -> str:
    """The module that a launcher has loaded, such as "main" or "shop:chat.asgi". It has no part of a folder's path.

    For an installed application, it is the package. The first server decides,
    because a test suite can create one in each of its modules.
    """
    entry: dict[str, Any] | None = None
    library = ""
    callee: dict[str, Any] = {}
    for module in calling_modules():
        if is_own(module):
            # A script that calls a web server is only a launcher of the module that the web server has loaded.
            if entry and callee is not entry and package_of(callee) != "importlib":
                break
            entry = module
        elif package_of(module) not in (*sys.stdlib_module_names, "__main__", "__mp_main__"):
            library = library or package_of(module)
        callee = module
    if not entry:
        return library
    return ":".join(filter(None, [project_name(Path(entry["__file__"]).absolute()), module_name(entry)]))


def calling_modules() -> Iterator[dict[str, Any]]:
    """Yields the variables of each caller's module, from the innermost call."""
    frame: FrameType | None = sys._getframe()
    while frame:
        if package_of(frame.f_globals) not in HELPERS:
            yield frame.f_globals
        frame = frame.f_back


def package_of(module: dict[str, Any]) -> str:
    return str(module.get("__name__") or "").partition(".")[0]


def import_name(module: dict[str, Any]) -> str:
    """With `python -m`, it differs from `__name__`."""
    return str(getattr(module.get("__spec__"), "name", ""))


def is_own(module: dict[str, Any]) -> bool:
    """Whether the module is a file of the project, and not one of an installed package or command."""
    file = Path(str(module.get("__file__")))
    if file.suffix not in (".py", ".pyc") or {"site-packages", "dist-packages"} & {*file.parts}:
        return False
    name = import_name(module)
    if name.partition(".")[0] in sys.stdlib_module_names:
        return False
    # `pip install --target` leaves this metadata beside a package.
    depth = name.count(".") + (file.stem == "__init__")
    return not (0 < depth < len(file.parents) and any(file.parents[depth].glob("*.dist-info")))


def module_name(module: dict[str, Any]) -> str:
    """Some web servers invent a name from the file's path, which changes with each deployment."""
    stem = Path(module["__file__"]).stem
    name = import_name(module)
    return name if name and stem in (name.rpartition(".")[2], "__init__") else stem


def project_name(file: Path) -> str:
    for folder in file.parents:
        try:
            project = tomllib.loads((folder / "pyproject.toml").read_text("utf-8"))
            return str((project.get("project") or project["tool"]["poetry"])["name"])
        except (OSError, ValueError, KeyError, TypeError):
            continue
    return ""
