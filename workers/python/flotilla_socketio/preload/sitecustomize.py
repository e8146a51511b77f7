"""Python imports this file at its start, in each process below `python -m flotilla_socketio`.

It calls `install()` when the process has imported python-socketio. An earlier call would come before monkey patching.
"""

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


class Installer:
    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        if name not in PACKAGES:
            return None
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
            importlib.import_module("flotilla_socketio").install()


def run_hidden_file() -> None:
    """The system or a tracing tool can have a file of the same name."""
    here = os.path.dirname(__file__)
    later = sys.path[sys.path.index(here) + 1 :] if here in sys.path else []
    spec = importlib.machinery.PathFinder.find_spec("sitecustomize", [path for path in later if path != here])
    if spec and spec.loader:
        spec.loader.exec_module(importlib.util.module_from_spec(spec))


installer = Installer()
sys.meta_path.insert(0, installer)
run_hidden_file()
