"""With the handover `seamless`, finds the waiting handlers whose event goes to the next worker after a lost link.

That worker makes the handler's calls again. See "A numbered done" in PROTOCOL.md. `handler-runs.js` does the same.
"""

from collections import deque
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass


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

    def resolve(self, is_repeated: Callable[[Run], bool]) -> set[int]:
        """Ends all doubts. Returns the sequence numbers of the calls that the next worker makes again."""
        repeated = set[int]()
        for runs in (self._unacknowledged, self._unreported):
            while runs:
                run = runs.popleft()
                run.is_repeated = is_repeated(run)
                repeated.update(run.calls if run.is_repeated and run.calls else ())
                run.calls = None
        return repeated
