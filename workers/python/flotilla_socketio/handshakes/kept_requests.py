"""Keeps the `environ` of an admitted handshake until the first socket of its connection arrives."""

import threading
from collections import OrderedDict

from .environ import Environ

# With this header, a worker's proxy tells the node which link has the request, and under which token.
KEPT_HEADER = "flotilla-kept"
# Beyond this number, the oldest request is dropped. Its handshake then passes the application again.
MAX_REQUESTS = 10_000
# A request is kept this many seconds longer than its client has for the first CONNECT.
AGE_MARGIN = 15


class KeptRequests:
    """Any thread may call it. Times are in seconds."""

    def __init__(self) -> None:
        self.connect_timeout = 45.0
        # With the time at which each was kept, the oldest first.
        self._requests = OrderedDict[str, tuple[Environ, float]]()
        self._lock = threading.Lock()

    def keep(self, request_id: str, environ: Environ, now: float) -> None:
        with self._lock:
            self._requests[request_id] = environ, now
            if len(self._requests) > MAX_REQUESTS:
                self._requests.popitem(last=False)

    def take(self, request_id: str) -> Environ | None:
        with self._lock:
            kept = self._requests.pop(request_id, None)
        return kept[0] if kept else None

    def expire(self, now: float) -> None:
        with self._lock:
            while self._requests and next(iter(self._requests.values()))[1] < now - self.connect_timeout - AGE_MARGIN:
                self._requests.popitem(last=False)
