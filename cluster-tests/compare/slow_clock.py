"""Builds slow_clock.c, and sets the pace of the processes that have loaded it."""

import contextlib
import struct
import subprocess
import tempfile
import time
from pathlib import Path

from processes import HERE

PACE = struct.Struct("qd")
NEVER = 2**63 - 1
# A change lies this far ahead, so that no process sees its clock go back.
NOTICE_NANOS = 200_000_000


class SlowClock:
    """The clock of each process that starts with `variables`. It is right until `slow_down`."""

    def __init__(self, running: contextlib.ExitStack) -> None:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="flotilla-clock-")))
        library, self.pace = folder / "slow_clock.so", folder / "pace"
        source = HERE / "slow_clock.c"
        subprocess.run(["cc", "-O2", "-Wall", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
        self.pace.write_bytes(PACE.pack(NEVER, 1))
        self.variables = {"LD_PRELOAD": str(library), "SLOW_CLOCK": str(self.pace)}

    def slow_down(self, factor: float) -> None:
        """Call it only once."""
        # The processes have mapped the file, so it must never be empty.
        with self.pace.open("r+b") as pace:
            pace.write(PACE.pack(time.monotonic_ns() + NOTICE_NANOS, factor))
