"""Calls `install()` when the process has imported python-socketio. An earlier call would come before monkey patching.

Each process below `python -m flotilla_socketio` imports this module through `flotilla_worker.pth`. If the command may
not read that file, this folder is on `PYTHONPATH`, and Python usually imports its `sitecustomize`. If a tracer's file
of that name hides it, the first import of Socket.IO finds a stand-in here.
"""

import functools
import importlib
import importlib.machinery
import importlib.util
import os
import sys
from collections.abc import Sequence
from types import ModuleType
from typing import Any

# They import each other, so `install()` must wait for the outermost import.
PACKAGES = ("socketio", "flask_socketio", "flotilla_socketio")
HERE = os.path.dirname(__file__)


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


installer = Installer()
sys.meta_path.insert(0, installer)
hide_stand_ins()
