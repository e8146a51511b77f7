"""Tells `flotilla try` which program is the worker, and where it serves pages. See node/src/program/try_command."""

import contextlib
import json
import os
import sys
from pathlib import Path


def write_note(program: object, listener: object) -> None:
    """`listener` is the address of the web server: a tuple for TCP."""
    if not (folder := os.environ.get("FLOTILLA_TRY_FOLDER")):
        return
    address = None
    if isinstance(listener, tuple):
        address = [{"0.0.0.0": "127.0.0.1", "::": "::1"}.get(listener[0], listener[0]), listener[1]]
    # Another process may serve the pages.
    if not address and Path(folder, "worker.json").exists():
        return
    partial = Path(folder, f"worker.{os.getpid()}")
    # After a failure, the clients' port says that it finds no pages.
    with contextlib.suppress(OSError):
        partial.write_text(json.dumps({"program": program or Path(sys.argv[0]).name, "address": address}))
        partial.replace(partial.with_suffix(".json"))
