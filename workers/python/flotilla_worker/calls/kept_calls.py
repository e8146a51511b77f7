"""Numbers a worker's calls, and keeps them for the next link until the cluster has settled them. No I/O."""

import logging
import os
from collections import deque

from ..link.payload import REMOVAL, Payload, to_json

# The limit for the kept calls and the backlog together. It applies only without a link, or while the node is fenced.
MAX_BYTES = 16 * 2**20
# Removals may exceed the limit by this much, because a lost removal lets a removed user read on.
RESERVE_BYTES = 4 * 2**20
NOT_KEPT = (
    "%d MiB of calls wait for a node that has no quorum. Further %s are lost if the link ends before their commit"
)
UNSETTLED = "%d emits or changes may be lost, because this worker stops before the cluster has confirmed them"

# A frame, its size, and its number or 0.
Entry = tuple[Payload, int, int]


def limit_for(frame: Payload) -> int:
    return MAX_BYTES + RESERVE_BYTES if frame.call == REMOVAL else MAX_BYTES


class KeptCalls:
    """Outlasts the links. The outbox of the present link guards it with its lock."""

    def __init__(self, log: logging.Logger) -> None:
        self._log = log
        self._reset()

    def _reset(self) -> None:
        self.bytes = 0
        # Whether the link has failed, so that its node may not have the kept calls.
        self.has_failed = False
        self._pid = os.getpid()
        self._process = os.urandom(16).hex()
        self._links = 0
        self._hello: dict[str, object] = {}
        self._last_number = 0
        self._entries = deque[Entry]()
        self._is_fenced = False
        # The limits that have had their warning since the node was fenced.
        self._exceeded: set[int] = set()

    def hello(self, is_move: bool) -> dict[str, object]:
        """The field `calls` of the next hello."""
        if self._pid != os.getpid():
            self._reset()
        if not is_move:
            self._links += 1
            self._hello = {"process": self._process, "link": self._links, "sent": self._last_number}
        return self._hello

    def begin_link(self, settled: int) -> list[Entry]:
        """Takes `settled` of the `welcome`. Returns the calls that the link must send first."""
        self.settle(settled)
        self.has_failed = False
        return [(frame := for_later_link(kept), frame.size, number) for kept, _, number in self._entries]

    def add(self, frame: Payload, size: int) -> Entry:
        """The number is 0 if the call is not kept."""
        if self._is_fenced and self._exceeds_limit(frame):
            return frame, size, 0
        self._last_number += 1
        self.bytes += size
        self._entries.append(entry := (frame, size, self._last_number))
        return entry

    def _exceeds_limit(self, frame: Payload) -> bool:
        limit = limit_for(frame)
        if self.bytes > limit and limit not in self._exceeded:
            self._exceeded.add(limit)
            self._log.warning(NOT_KEPT, limit >> 20, "removals" if frame.call == REMOVAL else "emits and joins")
        return self.bytes > limit

    def note_fenced(self) -> None:
        self._is_fenced = True

    def settle(self, number: int) -> None:
        """Only a node that has its lease sends `settled`."""
        self._is_fenced = False
        self._exceeded.clear()
        entries = self._entries
        while entries and entries[0][2] <= number:
            self.bytes -= entries.popleft()[1]

    def removals(self) -> set[str]:
        """The texts of the removals that are not settled."""
        return {frame.text for frame, _, _ in self._entries if frame.call == REMOVAL}

    def note_stop(self) -> None:
        """The last calls on a healthy link are not settled either, but the node has them."""
        if (self.has_failed or self._is_fenced) and self._pid == os.getpid():
            self.has_failed = self._is_fenced = False
            if self._entries:
                self._log.warning(UNSETTLED, len(self._entries))


def for_later_link(frame: Payload) -> Payload:
    """The number of a socket is valid only on its link. It is the first number in the frame."""
    if not frame.socket:
        return frame
    return frame._replace(text=frame.text.replace(str(frame.socket.number), to_json(frame.socket.name), 1))
