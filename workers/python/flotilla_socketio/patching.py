"""Wraps the functions of other packages, and finds those that gevent or eventlet have replaced."""

import functools
import importlib
import importlib.util
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from typing import Any

_wrapped: set[str] = set()


def wrap(module: str, path: str, wrapper: Callable[[Any], Callable[..., Any]]) -> None:
    """Does nothing the second time, or if the package is not installed."""
    if f"{module}.{path}" in _wrapped or not importlib.util.find_spec(module.partition(".")[0]):
        return
    _wrapped.add(f"{module}.{path}")
    *owners, name = path.split(".")
    owner = functools.reduce(getattr, owners, importlib.import_module(module))
    original = getattr(owner, name)
    replacement = functools.wraps(original)(wrapper(original))
    # A built-in function does not become a method when a class takes it as an attribute.
    setattr(owner, name, replacement if owners else staticmethod(replacement))


class WatchedLoader:
    def __init__(self, loader: Any, then: Callable[[], None]) -> None:
        self._loader, self._then = loader, then

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: object) -> None:
        self._loader.exec_module(module)
        self._then()


class ImportWatcher:
    def __init__(self, module: str, then: Callable[[], None]) -> None:
        self._module, self._then = module, then
        self._is_searching = False

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if name != self._module or self._is_searching:
            return None
        self._is_searching = True
        try:
            spec: Any = importlib.util.find_spec(name)
        finally:
            self._is_searching = False
        if spec:
            spec.loader = WatchedLoader(spec.loader, self._then)
        return spec  # type: ignore[no-any-return]


def after_import(module: str, then: Callable[[], None]) -> None:
    if module in sys.modules:
        then()
    else:
        sys.meta_path.insert(0, ImportWatcher(module, then))


def unpatched(module: str, name: str) -> Any:
    if (gevent := sys.modules.get("gevent.monkey")) and gevent.is_anything_patched():
        return gevent.get_original(module, name)
    if eventlet := sys.modules.get("eventlet.patcher"):
        return getattr(eventlet.original(module), name)
    return getattr(importlib.import_module(module), name)


# A thread of the system. It also runs while no greenlet can, and does not keep the process alive.
start_thread: Callable[[Callable[[], None], tuple[()]], int] = unpatched("_thread", "start_new_thread")
thread_id: Callable[[], int] = unpatched("_thread", "get_ident")
sleep: Callable[[float], None] = unpatched("time", "sleep")
read: Callable[[int, int], bytes] = unpatched("os", "read")
write: Callable[[int, bytes], int] = unpatched("os", "write")
