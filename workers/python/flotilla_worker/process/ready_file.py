"""Keeps the file of FLOTILLA_READY_FILE, which tells a probe that this worker has reached a node."""

import logging
import os
from collections.abc import Callable
from pathlib import Path

log = logging.getLogger("flotilla_worker")


class ReadyFile:
    """One for each process."""

    def __init__(self) -> None:
        self._has_written = False
        self._has_warned = False

    def clear_if_stale(self) -> None:
        """A job or a child process inherits the variable, and must leave a running worker's file."""
        self._change(lambda file: None if is_of_other_process(file) else file.unlink(missing_ok=True))

    def clear(self) -> None:
        """Called before a dial. In a restarted container, the old process id can belong to any process."""
        if not self._has_written:
            self._change(lambda file: file.unlink(missing_ok=True))

    def write(self) -> None:
        self._has_written = True
        self._change(lambda file: file.write_text(f"{os.getpid()}\n"))

    def _change(self, change: Callable[[Path], object]) -> None:
        try:
            if name := os.environ.get("FLOTILLA_READY_FILE", "").strip():
                change(Path(name))
        except OSError as error:
            if not self._has_warned:
                log.warning("Set FLOTILLA_READY_FILE to a file in a directory that this worker can write to: %s", error)
            self._has_warned = True


def is_of_other_process(file: Path) -> bool:
    try:
        pid = int(file.read_text())
        # On Windows, the signal 0 is Ctrl-C.
        if os.name != "posix" or pid <= 0 or pid == os.getpid():
            return False
        os.kill(pid, 0)
    except (OSError, OverflowError, ValueError):
        return False
    return True


ready_file = ReadyFile()
# Before the application's own start, which may be slow or hang.
ready_file.clear_if_stale()
