"""Calls `install()` when the process has imported python-socketio. An earlier call would come before monkey patching.

Each process below `python -m flotilla_socketio` imports this module through `flotilla_worker.pth`. If the command may
not read that file, this folder is on `PYTHONPATH`, and Python usually imports its `sitecustomize`. If a tracer's file
of that name hides it, the first import of Socket.IO finds a stand-in here.

When `flotilla try` runs tests, this module also asks for the process's node, and is a plugin of pytest. It has no
assertions, so it carries the mark PYTEST_DONT_REWRITE.
"""

import functools
import importlib
import importlib.machinery
import importlib.util
import os
import sys
import time
from collections.abc import Sequence
from types import ModuleType
from typing import Any

# They import each other, so `install()` must wait for the outermost import.
PACKAGES = ("socketio", "flask_socketio", "flotilla_socketio")
HERE = os.path.dirname(__file__)
# Seconds for which a test process waits for its node, and between two checks.
NODE_TIMEOUT, NODE_POLL = 60, 0.01


class Installer:
    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        if name not in PACKAGES:
            return None
        hide_stand_ins()
        specs = (finder.find_spec(name, path, target) for finder in sys.meta_path if finder is not self)
        spec = next(filter(None, specs), None)
        if spec and spec.loader:
            spec.loader = InstallingLoader(spec.loader)  # type: ignore[assignment]
        return spec


class InstallingLoader:
    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        is_outermost = installer in sys.meta_path
        if is_outermost:
            sys.meta_path.remove(installer)
        self._loader.exec_module(module)
        if is_outermost:
            package: Any = importlib.import_module("flotilla_socketio")
            if hasattr(package, "install"):
                package.install()
            else:
                package._installs_itself = True


@functools.cache
def hidden_files() -> list[importlib.machinery.ModuleSpec]:
    later = sys.path[sys.path.index(HERE) + 1 :] if HERE in sys.path else []
    return [*filter(None, [importlib.machinery.PathFinder.find_spec("sitecustomize", later)])]


def run_hidden_file() -> None:
    """Runs the `sitecustomize` of the system or of a tracer. Does so once, because that file may run ours again."""
    if hidden_files() and (spec := hidden_files().pop()).loader:
        spec.loader.exec_module(importlib.util.module_from_spec(spec))


def hide_stand_ins() -> None:
    """The folder stays in `sys.path`, which `multiprocessing` gives to its children. Import hooks clear this cache."""
    sys.path_importer_cache[HERE] = importlib.machinery.FileFinder(HERE)


def replace_stand_in(name: str) -> None:
    hide_stand_ins()
    del sys.modules[name]
    importlib.import_module(name)


def request_test_node() -> None:
    """Blocks until this process has a node of its own. See node/src/program/try_command/test_nodes.rs."""
    name = f"{os.getpid()}-{os.urandom(8).hex()}"
    request = os.path.join(os.environ["FLOTILLA_TRY_TESTS"], name)
    open(request, "x").close()
    deadline = time.monotonic() + NODE_TIMEOUT
    while not os.path.exists(f"{request}.env"):
        if time.monotonic() > deadline or not os.path.exists(request):
            raise RuntimeError("`flotilla try` has not started a node for this test process. Its output has the cause")
        time.sleep(NODE_POLL)
    with open(f"{request}.env") as reply:
        os.environ.update((line.split("=")[0], line.split("=")[1]) for line in reply.read().split())
    os.environ["FLOTILLA_TRY_NODE"] = name


def set_plugin(is_listed: bool) -> None:
    others = [name for name in os.environ.pop("PYTEST_PLUGINS", "").split(",") if name not in ("", __name__)]
    if names := [*others, __name__] if is_listed else others:
        os.environ["PYTEST_PLUGINS"] = ",".join(names)


def pytest_addoption() -> None:
    """Runs in each process of pytest, before `conftest.py`. A parallel worker must not share its parent's node."""
    # A child with another interpreter could not import this plugin.
    set_plugin(False)
    if not os.environ["FLOTILLA_TRY_NODE"].startswith(f"{os.getpid()}-"):
        request_test_node()


if os.environ.get("FLOTILLA_TRY_TESTS"):
    set_plugin(True)
    # The children of a test share its node.
    if "FLOTILLA_TRY_NODE" not in os.environ:
        request_test_node()

installer = Installer()
sys.meta_path.insert(0, installer)
hide_stand_ins()
