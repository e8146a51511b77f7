"""Runs the handler of `on_presence` for one batch of events at a time, across all links of a worker."""

import inspect
import logging
import threading
from collections.abc import Callable
from typing import Any, Literal, NamedTuple, TypedDict, TypeVar

from ..link.outbox import Outbox

# A node logs no more of a refusal.
MAX_REFUSAL_CHARS = 100
NO_COROUTINE = "This server cannot await. Pass on_presence a function that is not async"


class PresenceEvent(TypedDict):
    """A change of the members. Ignore the types that later versions add."""

    # Grows from each event to the next, with gaps.
    seq: int
    # After "reset", forget all members. A "joined" for each present one follows.
    type: Literal["joined", "left", "reset"]
    # These three are empty in a "reset".
    namespace: str
    room: str
    user: str
    # RFC 3339. For "left": when the last socket went, before the grace period.
    at: str


PresenceHandler = Callable[[list[PresenceEvent]], object]
P = TypeVar("P", bound=PresenceHandler)


class Batch(NamedTuple):
    outbox: Outbox
    question: int
    events: list[PresenceEvent]

    def answer(self, refusal: str | None) -> None:
        text = refusal and refusal[:MAX_REFUSAL_CHARS].encode(errors="replace").decode()
        self.outbox.send("verdict", self.question, text)


class Presence:
    """Safe for threads."""

    def __init__(self, log: logging.Logger, can_await: bool) -> None:
        self._log = log
        self._can_await = can_await
        self._handler: PresenceHandler | None = None
        self._welcome: dict[str, Any] | None = None
        # The newest batch that has not started.
        self._waiting: Batch | None = None
        self._is_running = self._has_warned = False
        self._lock = threading.Lock()

    @property
    def has_handler(self) -> bool:
        return self._handler is not None

    def set_handler(self, handler: PresenceHandler) -> None:
        self._handler = handler
        self._check_node()

    def note_link(self, welcome: dict[str, Any]) -> None:
        self._welcome = welcome
        self._check_node()

    def _check_node(self) -> None:
        if self._has_warned or not self._handler or not self._welcome or self._welcome.get("presence"):
            return
        self._has_warned = True
        self._log.warning(
            'the handler of on_presence gets no events until all nodes have presence.notify = "application"'
        )

    def receive(self, batch: Batch) -> bool:
        """Returns whether the caller must start `run`, as it starts other handlers.

        A batch comes during another one only if the cluster has given up on the earlier ones.
        """
        if not self._handler:
            batch.answer("its worker has no handler; register one with on_presence")
            return False
        with self._lock:
            replaced, self._waiting = self._waiting, batch
            was_running, self._is_running = self._is_running, True
        if replaced:
            replaced.answer("its handler is still busy with an earlier batch")
        return not was_running

    async def run(self) -> None:
        """Without `can_await`, this coroutine blocks and never yields."""
        try:
            while batch := self._take():
                # Otherwise no verdict can count, and the cluster repeats the batch.
                if not batch.outbox.is_closed:
                    await self._handle(batch)
        except BaseException:
            # A cancellation, `sys.exit` or a timeout of gevent must not block all later batches.
            while batch := self._take():
                batch.answer("its handler was interrupted")
            raise

    def _take(self) -> Batch | None:
        with self._lock:
            batch, self._waiting = self._waiting, None
            self._is_running = batch is not None
            return batch

    async def _handle(self, batch: Batch) -> None:
        assert self._handler
        refusal: str | None = "its handler was interrupted"
        try:
            result = self._handler(batch.events)
            if inspect.isawaitable(result):
                if not self._can_await:
                    raise TypeError(NO_COROUTINE)
                await result
            refusal = None
        except Exception as error:
            self._log.exception("the handler of on_presence failed, so the cluster repeats its events")
            refusal = f"{type(error).__name__}: {error}"
        finally:
            batch.answer(refusal)


def check_handler(handler: object, can_await: bool) -> None:
    if not callable(handler):
        raise TypeError("on_presence takes a function")
    if not can_await and inspect.iscoroutinefunction(handler):
        raise TypeError(NO_COROUTINE)
