"""The refusals of a node, in the frame `warning`, and those of a worker."""

import logging
from collections.abc import Mapping
from typing import NamedTuple, TypeVar

from .outbox import Outbox
from .payload import JSON_ERRORS, Frame

Socket = TypeVar("Socket")

# The code of a call that names the wrong rooms.
BAD_TARGET = "BadTarget"


class ClusterError(ConnectionError):
    """The node has refused a call. `code` names the cause, such as "QueueFull"."""

    def __init__(self, message: str, code: str) -> None:
        super().__init__(f"{code}: {message}")
        self.message, self.code = message, code

    def __reduce__(self) -> tuple[type["ClusterError"], tuple[str, str]]:
        return type(self), (self.message, self.code)


class NodeWarning(NamedTuple):
    """The elements of a `warning`. Nodes up to 0.1.2 send only the message."""

    message: str
    code: str | None = None
    ask: int = 0
    session_of: int = 0

    @classmethod
    def read(cls, frame: Frame) -> "NodeWarning":
        return cls(*frame[1 : 1 + len(cls._fields)])

    def __str__(self) -> str:
        return f"{self.message} ({self.code})" if self.code else self.message

    def unset_sessions(self, sockets: Mapping[int, Socket]) -> list[Socket]:
        """The sockets whose writes to the session may be refused."""
        if self.code is None and self.message.startswith(("a session was not set", "a session cannot be set")):
            return list(sockets.values())
        return [sockets[self.session_of]] if self.session_of in sockets else []


def send_refusal(outbox: Outbox, number: int, sid: str, refusal: Mapping[str, object], log: logging.Logger) -> None:
    try:
        outbox.send("refuse", number, refusal)
    except JSON_ERRORS:
        log.exception("the data of the refusal of socket %s cannot be sent", sid)
        outbox.send("refuse", number, {"message": str(refusal.get("message"))})
