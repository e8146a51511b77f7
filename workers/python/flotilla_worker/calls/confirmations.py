"""Tells when a join or a leave has taken effect on all nodes."""

import asyncio
import itertools
import threading
import weakref
from collections.abc import Callable, Generator
from concurrent.futures import Future
from typing import Any

from ..link.frames import Frame
from ..link.payload import EFFECT, Payload, encode_frame
from .handler_runs import calling_run
from .refusals import ClusterError, NodeWarning

# These asks lie between those of emits, which count from 1, and those of `members`.
FIRST_ASK = 2**51
# Seconds for which a caller waits.
TIMEOUT = 30
LINK_ENDED = "the connection closed before the node confirmed a join or a leave"

Write = Callable[[Payload], object]


class Confirmation:
    """Nobody has to await it. Awaiting raises `ClusterError` if the change has failed, or if its outcome is unknown."""

    def __init__(self, is_fetch: bool = False) -> None:
        self.is_fetch = is_fetch
        self.outcome = Future[ClusterError | None]()

    @classmethod
    def immediate(cls, error: ClusterError | None = None) -> "Confirmation":
        """For a call that sends no frame."""
        confirmation = cls()
        confirmation.outcome.set_result(error)
        return confirmation

    def failure(self) -> ClusterError | None:
        """For a caller that has waited."""
        if self.outcome.done():
            return self.outcome.result()
        return ClusterError(f"no node has confirmed a join or a leave in {TIMEOUT} s", "Unreachable")

    def __await__(self) -> Generator[Any, None, None]:
        if not self.outcome.done():
            yield from asyncio.wait([asyncio.wrap_future(self.outcome)], timeout=TIMEOUT).__await__()
        if failure := self.failure():
            raise failure


class Confirmations:
    """Outlasts the links, because a change can wait for the next link. Any thread may call it."""

    def __init__(self) -> None:
        self._asks = itertools.count(FIRST_ASK)
        self._open = weakref.WeakValueDictionary[int, Confirmation]()
        # A signal handler can make a call while its thread holds the lock.
        self._lock = threading.RLock()

    def send(self, change: Payload, write: Write) -> Confirmation:
        """Writes the frame of a join or a leave, which has no `ask` yet."""
        if change.kind == EFFECT and (run := calling_run()) and run.withhold(change):
            return Confirmation.immediate()
        ask, confirmation = self._add(Confirmation())
        write(Payload(f"{change.text[:-1]},{ask}]", (), change.kind, change.socket))
        return confirmation

    def barrier(self, write: Write, namespace: str) -> Confirmation:
        """Confirms the earlier changes, which had no `ask`."""
        return self.send(encode_frame("sockets_join", namespace, [], [], []), write)

    def fetch(self, write: Write, namespace: str, sid: str) -> Confirmation:
        """Every node answers a `fetch` after it has committed the worker's earlier changes."""
        ask, confirmation = self._add(Confirmation(is_fetch=True))
        write(encode_frame("fetch", namespace, [sid], [], ask))
        return confirmation

    def _add(self, confirmation: Confirmation) -> tuple[int, Confirmation]:
        with self._lock:
            ask = next(self._asks)
            self._open[ask] = confirmation
            return ask, confirmation

    def receive(self, frame: Frame) -> None:
        """Takes every `answered`, `sockets` and `warning`."""
        # Without a warning before it, an incomplete response means that the socket is gone.
        if frame[0] == "answered" or frame[0] == "sockets":
            return self._settle(frame[1], None)
        refusal = NodeWarning.read(frame)
        error = ClusterError(refusal.message, refusal.code)
        if refusal.ask:
            self._settle(refusal.ask, error)
        elif refusal.code == "NoQuorum":
            # A node of 0.2.0 answers a `fetch` even if the change before it has failed.
            self.settle_all(error, only_fetches=True)

    def note_end_of_link(self) -> None:
        self.settle_all(ClusterError(LINK_ENDED, "Unreachable"))

    def settle_all(self, error: ClusterError | None, only_fetches: bool = False) -> None:
        with self._lock:
            asks = [ask for ask, confirmation in self._open.items() if confirmation.is_fetch or not only_fetches]
        for ask in asks:
            self._settle(ask, error)

    def _settle(self, ask: int, error: ClusterError | None) -> None:
        with self._lock:
            confirmation = self._open.pop(ask, None)
        if confirmation:
            confirmation.outcome.set_result(error)
