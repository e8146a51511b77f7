"""Receives the calls that other services publish to the application's queue, for this worker's own sockets."""

import logging
import sys
from collections.abc import AsyncIterator, Iterator
from typing import TYPE_CHECKING, Any

from ..settings import log, print_notice
from .bridged_manager import SERVED, BridgedManager, Message
from .queues import manager_for_reading

if TYPE_CHECKING:
    from ..calls.bridge import Bridge

RETRY_SECONDS = 2
REPLACED_QUEUE = (
    "the cluster replaces the message queue, so this worker only receives calls from it, and does not publish its "
    "own. If other servers on that queue still have clients, set FLOTILLA_ADAPTER=keep"
)
UNREACHABLE = (
    "the message queue cannot be read (%s), so emits that other services publish there do not reach clients until that "
    "is fixed. If no service does that, remove client_manager or message_queue. This warning is not repeated"
)


def warn_of_failure(bridge: "Bridge", cause: object) -> None:
    bridge.warn_once("queue failure", UNREACHABLE % (cause,))


class FailureLog(logging.Handler):
    """A manager logs an error at each attempt to connect. This turns them into one warning."""

    def __init__(self, bridge: "Bridge") -> None:
        super().__init__(logging.WARNING)
        self._bridge = bridge

    def emit(self, record: logging.LogRecord) -> None:
        warn_of_failure(self._bridge, sys.exception() or record.getMessage())


class QueueReader(BridgedManager):
    """`manager` belongs to this reader alone, because the calls of the application's own object go to the cluster."""

    def __init__(self, bridge: "Bridge", manager: Any) -> None:
        super().__init__(bridge, manager)
        self._can_run = True
        is_async = bridge.server.is_asyncio_based()
        members: dict[str, object] = {"_listen": staticmethod(self._read_async if is_async else self._read)}
        if not is_async:
            members["_thread"] = staticmethod(self._run_listener)
        self._take_over({}, members)
        manager.rooms = bridge.server.manager.rooms
        manager.logger = logging.Logger(log.name)
        manager.logger.addHandler(FailureLog(bridge))

    def listen(self) -> None:
        try:
            super().listen()
        except Exception as error:
            self._can_run = False
            warn_of_failure(self.bridge, error)

    def _run_listener(self) -> None:
        """The manager starts its greenlet before it notices unpatched sockets, which would block the process."""
        if self._can_run:
            self._class._thread(self._manager)

    def _read(self) -> Iterator[object]:
        """Some managers raise if their first connection fails, and python-socketio would then retry without a pause."""
        while True:
            try:
                yield from self._class._listen(self._manager)
                return
            except Exception as error:
                warn_of_failure(self.bridge, error)
                self.bridge.server.sleep(RETRY_SECONDS)

    async def _read_async(self) -> AsyncIterator[object]:
        while True:
            try:
                async for message in self._class._listen(self._manager):
                    yield message
                return
            except Exception as error:
                warn_of_failure(self.bridge, error)
                await self.bridge.server.sleep(RETRY_SECONDS)

    async def _receive(self, message: Message) -> None:
        bridge = self.bridge
        # After a release, the next worker carries out the same call for the sockets of this one.
        if message.get(SERVED) or bridge.queue_reader is not self or not bridge.holds_sockets:
            return
        await self._carry_out(message)


def open_reader(bridge: "Bridge", given: object) -> QueueReader | None:
    """Returns `None` if the application's manager `given` has no queue, or if the queue's package is missing."""
    try:
        manager = manager_for_reading(given)
        reader = None if manager is None else QueueReader(bridge, manager)
    except Exception as error:
        warn_of_failure(bridge, error)
        return None
    if reader:
        print_notice(REPLACED_QUEUE)
    return reader
