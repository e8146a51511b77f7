"""Hides the packages in SKIPPED_IMPORTS from the optional imports of python-socketio, which take half of a start.

A program can still import them. If it does so before it imports `socketio`, python-socketio gets them too.
The Makefile copies this file into `workers/.venv`, where `lean_imports.pth` loads it.
"""

import os
import sys
from types import FrameType

SKIPPED = os.environ["SKIPPED_IMPORTS"].split(",")
OPTIONAL_IMPORTERS = ("engineio.async_client", "socketio.redis_manager", "socketio.async_redis_manager")


def importer(frame: FrameType) -> str:
    while frame.f_back and frame.f_code.co_filename.startswith("<frozen importlib"):
        frame = frame.f_back
    return str(frame.f_globals.get("__name__"))


class Finder:
    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name in SKIPPED and importer(sys._getframe(1)) in OPTIONAL_IMPORTERS:
            raise ModuleNotFoundError(f"SKIPPED_IMPORTS hides {name}", name=name)


sys.meta_path.insert(0, Finder())
