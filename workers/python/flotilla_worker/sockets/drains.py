"""The calls of `drain` on one link: each waits until the node has written a client's packets."""

import contextlib
import itertools
import threading
from collections.abc import Iterator
from concurrent.futures import Future

from ..link.frames import OutboxFrame
from ..link.outbox import Outbox


class Drains:
    """Any thread may call it."""

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._marks = itertools.count(1)
        # For each watched socket, the outcome of each call by its mark.
        self._open: dict[int, dict[int, Future[bool]]] = {}
        self._lock = threading.RLock()

    @contextlib.contextmanager
    def open(self, socket: int) -> Iterator[Future[bool]]:
        """The outcome is true when the client's outbox is empty, and false if the socket or the link has ended."""
        outcome = Future[bool]()
        with self._lock:
            mark = next(self._marks)
            if self._outbox.is_closed:
                outcome.set_result(False)
            else:
                self._open.setdefault(socket, {})[mark] = outcome
                self._outbox.send("watch_outbox", socket, mark)
        try:
            yield outcome
        finally:
            self._remove(socket, mark)

    def receive(self, frame: OutboxFrame) -> None:
        """Takes the frame `outbox`."""
        _, socket, last_mark, packets, _, is_open, *_ = frame
        if not is_open:
            self.note_end_of_socket(socket)
        elif not packets:
            self._settle(socket, True, last_mark)

    def note_end_of_socket(self, socket: int) -> None:
        if socket in self._open:
            self._settle(socket, False)

    def note_end_of_link(self) -> None:
        with self._lock:
            sockets = list(self._open)
        for socket in sockets:
            self._settle(socket, False)

    def _settle(self, socket: int, result: bool, last_mark: int | None = None) -> None:
        with self._lock:
            marks = [mark for mark in self._open.get(socket, ()) if last_mark is None or mark <= last_mark]
        for mark in marks:
            if outcome := self._remove(socket, mark):
                outcome.set_result(result)

    def _remove(self, socket: int, mark: int) -> Future[bool] | None:
        """Ends the watch with its last call. Otherwise the node would report after each later packet."""
        with self._lock:
            calls = self._open.get(socket, {})
            outcome = calls.pop(mark, None)
            if outcome and not calls:
                del self._open[socket]
                self._outbox.send("watch_outbox", socket, 0)
            return outcome
