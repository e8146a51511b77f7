"""The refusals of a node, in the frame `warning`, and those of a worker."""

import logging
from collections.abc import Mapping
from typing import NamedTuple

from ..link.frames import Frame
from ..link.outbox import Outbox
from ..link.payload import JSON_ERRORS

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
    """The elements of a `warning`."""

    message: str
    code: str
    ask: int
    # The socket whose write to the session the node has refused, or 0.
    session_of: int

    @classmethod
    def read(cls, frame: Frame) -> "NodeWarning":
        return cls(*frame[1 : 1 + len(cls._fields)])

    def __str__(self) -> str:
        return f"{self.message} ({self.code})"


def send_refusal(outbox: Outbox, number: int, sid: str, refusal: Mapping[str, object], log: logging.Logger) -> None:
    try:
        outbox.send("refuse", number, refusal)
    except JSON_ERRORS:
        log.exception("the data of the refusal of socket %s cannot be sent", sid)
        outbox.send("refuse", number, {"message": str(refusal.get("message"))})
