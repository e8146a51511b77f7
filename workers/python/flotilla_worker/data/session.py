"""A client's session in the cluster: this worker's copy of it, and filters on it."""

import itertools
import json
import threading
import time
from collections import deque
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from ..link.payload import Payload, to_json

Filter = Mapping[str, Any]
# Stands for the value of a key that is removed.
ABSENT = object()
# Seconds after which a write that the node has not confirmed counts as overwritten.
CONFIRM_SECONDS = 30
# Beyond so many unconfirmed writes of a key, the oldest goes if one of the `RECENT_WRITES` has the same value.
MAX_REPEATED_WRITES = 64
RECENT_WRITES = 16


def checked_filter(session: object) -> dict[str, Any]:
    if not isinstance(session, Mapping) or not all(isinstance(key, str) for key in session):
        raise TypeError(f"session must be a dict such as {{'team': 7}}, not {type(session).__name__}")
    if not session:
        raise ValueError("session is empty, and would select everybody. Add a key, or omit session")
    return dict(session)


def filtered(frame: Payload, session: Filter) -> Payload:
    """A kind of its own, because a node ignores an unknown element and would then select everybody."""
    return Payload(f'["where",{to_json(checked_filter(session))},{frame.text[1:]}', frame.attachments, frame.kind)


def is_same(left: object, right: object) -> bool:
    """As in JSON, `True` is not 1."""
    return left == right and isinstance(left, bool) == isinstance(right, bool)


def matches(values: Mapping[str, Any], session: Filter) -> bool:
    """Whether a session with these `values` has each pair of the filter."""
    return all(
        is_same(values.get(key, ABSENT), wanted) or (key == "user" and is_same_user(values.get(key), wanted))
        for key, wanted in session.items()
    )


def is_same_user(left: object, right: object) -> bool:
    """A whole number equals its decimal string. A float counts only below 2^53, where it cannot be a rounded id."""
    number, text = (right, left) if isinstance(left, str) else (left, right)
    if isinstance(number, float) and number.is_integer() and abs(number) < 2**53:
        number = int(number)
    return isinstance(number, int) and not isinstance(number, bool) and str(int(number)) == text


class Write(NamedTuple):
    value: object
    # Counts the calls of `SessionCopy.write`.
    number: int
    time: float


class SessionCopy:
    """The node's last report, with the writes of this worker that are still on their way.

    The node merges reports, so a write that another write has undone may never appear in one.
    """

    def __init__(self, reported: dict[str, Any]) -> None:
        # Replaced at each change, never changed in place.
        self.values = reported
        self._reported = reported
        self._unconfirmed: dict[str, deque[Write]] = {}
        self._last_number = 0
        self._lock = threading.Lock()

    def write(self, values: Mapping[str, Any], remove: Iterable[str]) -> None:
        changes = json.loads(to_json(dict(values))) | dict.fromkeys(remove, ABSENT)
        with self._lock:
            self._last_number += 1
            for key, value in changes.items():
                # The node does not report a write that changes nothing.
                if not is_same(value, self.values.get(key, ABSENT)):
                    writes = self._unconfirmed.setdefault(key, deque())
                    writes.append(Write(value, self._last_number, time.monotonic()))
                    drop_stale(writes)
            self._combine()

    def report(self, reported: dict[str, Any], has_one_socket: bool = True) -> None:
        """The report of an earlier write must not undo a later one.

        Several sockets that share this copy each get the report, and their writes have no common order.
        """
        with self._lock:
            for writes in self._unconfirmed.values():
                drop_stale(writes)
            committed = self._last_committed(reported) if has_one_socket else 0
            for key, writes in list(self._unconfirmed.items()):
                last = committed
                if self._is_news(key, reported):
                    # Any other value has come from elsewhere. If ours follows it, the node reports that, too.
                    last = max(last, self._first_write(key, reported) or self._last_number)
                while writes and writes[0].number <= last:
                    writes.popleft()
                if not writes:
                    del self._unconfirmed[key]
            self._reported = reported
            self._combine()

    def _last_committed(self, reported: dict[str, Any]) -> int:
        """The number up to which a report confirms the writes of all keys, or 0."""
        firsts = {key: self._first_write(key, reported) for key in self._unconfirmed}
        if any(self._is_news(key, reported) for key in reported.keys() | self._reported.keys()):
            return max((number for key, number in firsts.items() if self._is_news(key, reported)), default=0)
        # The node reports only after a write. So some key has returned to its value.
        return min(filter(None, firsts.values()), default=0)

    def _is_news(self, key: str, reported: dict[str, Any]) -> bool:
        return not is_same(reported.get(key, ABSENT), self._reported.get(key, ABSENT))

    def _first_write(self, key: str, reported: dict[str, Any]) -> int:
        """The number of the first unconfirmed write of the reported value, or 0."""
        value = reported.get(key, ABSENT)
        return next((write.number for write in self._unconfirmed[key] if is_same(write.value, value)), 0)

    def forget_writes(self) -> None:
        """After a refusal. The node still reports the writes that it has carried out."""
        with self._lock:
            self._unconfirmed.clear()
            self._combine()

    def _combine(self) -> None:
        values = self._reported | {key: writes[-1].value for key, writes in self._unconfirmed.items()}
        self.values = {key: value for key, value in values.items() if value is not ABSENT}


def drop_stale(writes: deque[Write]) -> None:
    """Drops the oldest writes of a key, if they have expired or only repeat a recent one."""
    expired_at = time.monotonic() - CONFIRM_SECONDS
    while writes and writes[0].time < expired_at:
        writes.popleft()
    while len(writes) > MAX_REPEATED_WRITES:
        recent = itertools.islice(reversed(writes), RECENT_WRITES)
        if not any(is_same(write.value, writes[0].value) for write in recent):
            return
        writes.popleft()
