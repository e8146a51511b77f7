"""A client's session in the cluster: this worker's copy of it, and filters on it."""

import json
import threading
import time
from collections.abc import Iterable, Mapping
from typing import Any

from .payload import Payload, to_json
from .settings import ConfigurationError

Filter = Mapping[str, Any]
# Stands for the value of a key that is removed.
ABSENT = object()
# Seconds after which a write that the node has not confirmed counts as overwritten.
CONFIRM_SECONDS = 30


def has_sessions(welcome: dict[str, Any]) -> bool:
    return "sessions" in welcome.get("features", ())


def require_sessions(is_offered: bool) -> None:
    if not is_offered:
        raise ConfigurationError("The cluster offers no sessions to workers. Upgrade all nodes to 0.1.2 or later")


def checked_filter(session: object) -> dict[str, Any]:
    if not isinstance(session, Mapping) or not all(isinstance(key, str) for key in session):
        raise TypeError(f"session must be a dict such as {{'team': 7}}, not {type(session).__name__}")
    if not session:
        raise ValueError("session is empty, and would select everybody. Name a key, or leave session out")
    return dict(session)


def filtered(frame: Payload, session: Filter) -> Payload:
    """A kind of its own, because a node ignores an unknown element and would then select everybody."""
    return Payload(f'["where",{to_json(checked_filter(session))},{frame.text[1:]}', frame.attachments)


def is_same(left: object, right: object) -> bool:
    """As in JSON, `True` is not 1."""
    return left == right and isinstance(left, bool) == isinstance(right, bool)


class SessionCopy:
    """The node's last report, with the writes of this worker that are still on their way."""

    def __init__(self, reported: dict[str, Any]) -> None:
        # Replaced at each change, never changed in place.
        self.values = reported
        self._reported = reported
        self._unconfirmed: dict[str, list[tuple[object, float]]] = {}
        self._lock = threading.Lock()

    def write(self, values: Mapping[str, Any], remove: Iterable[str]) -> None:
        changes = json.loads(to_json(dict(values))) | dict.fromkeys(remove, ABSENT)
        with self._lock:
            for key, value in changes.items():
                # The node does not report a write that changes nothing.
                if not is_same(value, self.values.get(key, ABSENT)):
                    self._unconfirmed.setdefault(key, []).append((value, time.monotonic()))
            self._combine()

    def report(self, reported: dict[str, Any]) -> None:
        """The report of an earlier write must not undo a later one."""
        with self._lock:
            for key, writes in list(self._unconfirmed.items()):
                value = reported.get(key, ABSENT)
                is_news = not is_same(value, self._reported.get(key, ABSENT))
                if is_news:
                    own = (index for index, (written, _) in enumerate(writes) if is_same(written, value))
                    # Any other value has come from elsewhere. If ours follows it, the node reports that, too.
                    del writes[: next(own, len(writes)) + 1]
                if not writes or writes[-1][1] < time.monotonic() - CONFIRM_SECONDS:
                    del self._unconfirmed[key]
            self._reported = reported
            self._combine()

    def forget_writes(self) -> None:
        """After a refusal. The node still reports the writes that it has carried out."""
        with self._lock:
            self._unconfirmed.clear()
            self._combine()

    def _combine(self) -> None:
        values = self._reported | {key: writes[-1][0] for key, writes in self._unconfirmed.items()}
        self.values = {key: value for key, value in values.items() if value is not ABSENT}
