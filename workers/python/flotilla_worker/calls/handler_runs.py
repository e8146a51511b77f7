"""With the handover `seamless`, finds the waiting handlers whose event goes to the next worker after a lost link.

That worker makes the handler's calls again. See "A numbered done" in PROTOCOL.md. `handler-runs.js` does the same.
"""

import json
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass

from ..link.payload import Payload

# A repeated handler remembers this many dropped calls, in case it goes on to disconnect a socket.
MAX_WITHHELD = 16


def name_of(frame: Payload) -> str:
    text = frame.text
    return str(json.loads(text)[2]) if text.startswith('["where"') else text[2 : text.index('"', 2)]


@dataclass(slots=True)
class Run:
    """One call of an event's handler."""

    # Whether the client is at the link's node.
    is_local: bool
    # The number of the event's frame on its link.
    position: int
    # Tasks that the handler has started keep its context, but their calls count only until it returns.
    is_running: bool = False
    # The sequence numbers of its calls, while its `done` is not acknowledged.
    calls: list[int] | None = None
    # The sequence number of that `done`.
    done: int = 0
    is_repeated: bool = False
    _has_left: bool = False
    _has_disconnected: bool = False
    _withheld: tuple[Payload, ...] = ()

    def note_removal(self, frame: Payload) -> tuple[Payload, ...]:
        """Returns the dropped calls that must now precede this removal."""
        if name_of(frame).endswith("leave"):
            self._has_left = True
            return ()
        self._has_disconnected = True
        withheld, self._withheld = self._withheld, ()
        return withheld

    def must_keep(self, effect: Payload) -> bool:
        """Removals are always sent. A disconnect can prevent the second run, and a leave can undo one of its joins."""
        return self._has_disconnected or (self._has_left and name_of(effect).endswith("join"))

    def withhold(self, effect: Payload) -> bool:
        """Returns whether this effect is left to the second run."""
        if not self.is_repeated or self.must_keep(effect):
            return False
        self._withheld = (*self._withheld, effect)[-MAX_WITHHELD:]
        return True


run_context = ContextVar[Run | None]("flotilla_run", default=None)


def calling_run() -> Run | None:
    run = run_context.get()
    return run if run and run.is_running else None


class HandlerRuns:
    def __init__(self) -> None:
        self._unreported = deque[Run]()
        self._unacknowledged = deque[Run]()

    def add(self, run: Run) -> None:
        run.calls = []
        self._unreported.append(run)

    def report(self, sequence: int, position: int) -> bool:
        """Returns whether the `done` for the frames up to `position` needs this sequence number."""
        before = len(self._unacknowledged)
        while self._unreported and self._unreported[0].position <= position:
            run = self._unreported.popleft()
            if run.is_running or run.calls:
                run.done = sequence
                self._unacknowledged.append(run)
        return len(self._unacknowledged) > before

    def acknowledge(self, sequence: int) -> None:
        while self._unacknowledged and self._unacknowledged[0].done <= sequence:
            self._unacknowledged.popleft().calls = None

    def resolve(self, is_repeated: Callable[[Run], bool]) -> dict[int, Run]:
        """Ends all doubts. Returns the runs by the sequence numbers of their calls."""
        callers: dict[int, Run] = {}
        for runs in (self._unacknowledged, self._unreported):
            while runs:
                run = runs.popleft()
                run.is_repeated = is_repeated(run)
                callers.update(dict.fromkeys(run.calls or (), run))
                run.calls = None
        return callers
