"""The calls of `members`: the users in rooms with presence."""

import asyncio
import itertools
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import Any, TypedDict

from ..link.frames import Frame
from ..link.outbox import Outbox
from ..link.payload import room_name, room_names
from ..sockets.namespaces import check_namespace
from .refusals import BAD_TARGET, ClusterError, NodeWarning

# Seconds for all attempts of one call, and between two of them.
TIMEOUT, RETRY_PAUSE = 30, 0.05
# The other questions of a worker count from 1, and never get this far.
FIRST_ASK = 2**52


class RoomMember(TypedDict):
    """A user in a room with presence."""

    room: str
    user: str
    # The session keys that `presence.keys` names, or `None` if they exceed 1 KiB.
    info: dict[str, Any] | None
    # RFC 3339.
    since: str


# The result is `None` if the question has ended without an answer.
Answer = Future[list[RoomMember] | ClusterError | None]
# Returns when the answer is there, or after so many seconds.
Wait = Callable[[Answer, float], Awaitable[None]]


async def wait_with_asyncio(answer: Answer, seconds: float) -> None:
    await asyncio.wait([asyncio.wrap_future(answer)], timeout=seconds)


def member_rooms(to: object, namespace: str, is_narrowed: bool) -> list[str]:
    """Checks the target of a call. Members are users, so nothing can select among their sockets."""
    if to is None or is_narrowed:
        raise ClusterError('members takes only rooms and a namespace, as in members(to="doc:7")', BAD_TARGET)
    check_namespace(namespace)
    return room_names(to)


class Members:
    """Safe for threads."""

    def __init__(self, is_serving: Callable[[], bool]) -> None:
        self._is_serving = is_serving
        self._asks = itertools.count(FIRST_ASK)
        self._open: dict[int, Answer] = {}
        self._outbox: Outbox | None = None
        self._lock = threading.Lock()

    def note_link(self, outbox: Outbox) -> None:
        with self._lock:
            self._outbox = outbox

    def note_end_of_link(self) -> None:
        with self._lock:
            self._outbox, abandoned, self._open = None, self._open, {}
        for answer in abandoned.values():
            answer.set_result(None)

    def receive(self, ask: int, frame: Frame) -> None:
        """Takes `answer`, `answered` or `warning` with an `ask` from `FIRST_ASK` on."""
        if not (answer := self._close(ask)):
            return
        if frame[0] == "warning":
            refusal = NodeWarning.read(frame)
            answer.set_result(ClusterError(refusal.message, refusal.code))
        else:
            answer.set_result(frame[2][0] if frame[0] == "answer" else None)

    async def read(self, namespace: str, rooms: list[str], wait: Wait) -> list[RoomMember]:
        """Asks again if a link ends, so that the restart of a node fails no call."""
        deadline = time.monotonic() + TIMEOUT
        while self._is_serving():
            if time.monotonic() >= deadline:
                raise ClusterError(f"no node has answered members in {TIMEOUT} s", "Unreachable")
            answer = Answer()
            if ask := self._ask(namespace, rooms, answer):
                try:
                    await wait(answer, deadline - time.monotonic())
                finally:
                    self._close(ask)
            result = answer.result() if answer.done() else None
            if isinstance(result, ClusterError):
                raise result
            if result is not None:
                return result
            await wait(Answer(), RETRY_PAUSE)
        raise ClusterError(
            "members needs a worker that has started and not stopped. Other processes use Emitter().members()",
            "Unreachable",
        )

    def _ask(self, namespace: str, rooms: list[str], answer: Answer) -> int:
        """Returns 0 without a link."""
        with self._lock:
            if not self._outbox:
                return 0
            ask = next(self._asks)
            self._outbox.send("members", room_name(namespace), rooms, ask)
            self._open[ask] = answer
            return ask

    def _close(self, ask: int) -> Answer | None:
        with self._lock:
            return self._open.pop(ask, None)
