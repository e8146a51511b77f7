"""What a worker tells the next node and the user about a link that has ended without a handover. No I/O."""

import re
from typing import Any

from websockets.exceptions import ConnectionClosed

# The reasons in the close frame of a node that may not commit what it has read.
STALLED_NODE = re.compile("declared dead|out of service")
STALL_NOTE = ". If that node has stalled for more than about %g s, the broadcasts that it got meanwhile can be lost"


class LostLink:
    def __init__(self, welcome: dict[str, Any]) -> None:
        # Fields of the next hello.
        self.hello: dict[str, object] = {"replaces": welcome["link"]}
        self._dead_after_ms: int = welcome["dead_after_ms"]

    def note_failure(self, error: BaseException) -> str:
        """Takes the error that has ended the link. Returns the end of the warning, if the node has stalled."""
        is_closed = isinstance(error, ConnectionClosed)
        close_frame = error.rcvd if isinstance(error, ConnectionClosed) else None
        is_reset = isinstance(error, ConnectionResetError | BrokenPipeError)
        self.hello["reset"] = is_reset or (is_closed and not close_frame)
        if not isinstance(error, TimeoutError) and not (close_frame and STALLED_NODE.search(close_frame.reason)):
            return ""
        return STALL_NOTE % (self._dead_after_ms / 1000)
