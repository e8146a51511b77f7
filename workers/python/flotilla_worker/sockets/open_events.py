"""The events of one link whose handlers have not ended. Reports each event that no handler completes."""

import logging
import traceback
from typing import NamedTuple

from ..calls.handler_runs import Run, run_context
from ..link.outbox import Outbox
from ..settings import drain_seconds

# The causes of the frame `dropped`.
NO_LISTENER = "no_listener"
HANDLER_FAILED = "handler_failed"
SOCKET_ENDED = "socket_ended"
CUT = "cut"
CONNECTION_FAILED = "connection_failed"
LOGIN_FAILED = "login_failed"
# The node counts this cause as "other".
BINARY_REFUSED = "binary_refused"

MAX_NAME_CHARS, MAX_DETAIL_CHARS = 100, 200
CUT_HANDLERS = (
    "this worker has stopped with %d running handlers, whose acks and remaining emits are lost. "
    "Raise FLOTILLA_WORKER_DRAIN_TIMEOUT, which is %d ms"
)
LOST_ACKS = "the connection to the node closed with %d running handlers, whose acks are lost"


class OpenEvent(NamedTuple):
    socket: int
    connection: int
    name: object
    ack: int
    run: Run | None


class OpenEvents:
    """The link adds events. Any thread may finish or drop them."""

    def __init__(self, outbox: Outbox, log: logging.Logger) -> None:
        # Events count from 1, in the order of their arrival.
        self.last_number = 0
        self._outbox = outbox
        self._log = log
        self._open: dict[int, OpenEvent] = {}

    def add(self, socket: int, connection: int, name: object, ack: int) -> int:
        self.last_number += 1
        self._open[self.last_number] = OpenEvent(socket, connection, name, ack, run := self._outbox.run)
        if run:
            run.is_running = True
        return self.last_number

    def enter(self, number: int) -> None:
        """Called in the context of the event's handler, before it runs."""
        if (event := self._open.get(number)) and event.run:
            run_context.set(event.run)

    def finish(self, number: int) -> OpenEvent | None:
        if (event := self._open.pop(number, None)) and event.run:
            event.run.is_running = False
        return event

    def fail(self, number: int, cause: str, error: BaseException | None = None) -> None:
        if event := self.finish(number):
            self.drop(event.socket, cause, event.name, error)

    def fail_connect(self, socket: int, cause: str, error: BaseException) -> None:
        self.drop(socket, cause, "connect", error)

    def drop(self, socket: int, cause: str, name: object, error: BaseException | None = None) -> None:
        detail = None
        if error is not None:
            detail = shortened(traceback.format_exception_only(error)[0].strip(), MAX_DETAIL_CHARS)
        self._outbox.send("dropped", socket, cause, shortened(str(name), MAX_NAME_CHARS), detail)

    def busy_connections(self, last_number: int) -> set[int]:
        """The connections that have an open event up to this number."""
        return {event.connection for number, event in self._open.copy().items() if number <= last_number}

    def cut(self, handlers: int) -> None:
        """Called at the end of a handover. `handlers` also counts those that serve no event, such as `disconnect`."""
        events = self._open.copy()
        if count := max(handlers, len(events)):
            self._log.warning(CUT_HANDLERS, count, drain_seconds() * 1000)
        for number in events:
            self.fail(number, CUT)
        # Only a disconnect fails the ack for which the client waits.
        for connection in {event.connection for event in events.values() if event.ack}:
            self._outbox.send("close", connection, True)

    def note_end_of_link(self) -> None:
        if count := sum(1 for event in self._open.copy().values() if event.ack):
            self._log.warning(LOST_ACKS, count)


def shortened(text: str, chars: int) -> str:
    """Clients choose the names of events, also with invalid Unicode."""
    return text[:chars].encode(errors="replace").decode()
