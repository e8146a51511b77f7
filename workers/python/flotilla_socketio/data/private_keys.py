"""Notices a session filter with a key that the application saves, but that the cluster does not get."""

from collections.abc import Callable

from flotilla_worker.data.session import Filter, matches

from ..sockets.socket import Socket
from .sessions import Session

HIDDEN_KEY = "a filter cannot see the key %r. Add it to FLOTILLA_SESSION_KEYS"
# An application can build its keys from ids.
MAX_KEYS = 1000


def values_of(socket: Socket) -> Session:
    return {**(socket.flask_session or {}), **(socket.session or {})}


class PrivateKeys:
    """The caller holds the registry's lock. A filter whose keys are not private looks at no socket."""

    def __init__(self, shared_keys: frozenset[str]) -> None:
        self._private: set[str] = set()
        # Also gets the keys that a token or the HTTP API has set for some sockets.
        self._visible = set(shared_keys)

    def note(self, socket: Socket) -> None:
        if len(self._private) < MAX_KEYS:
            self._private.update(values_of(socket).keys() - socket.shared.values.keys())

    def check(self, wanted: Filter, sockets: Callable[[], list[Socket]]) -> str | None:
        """Raises `ValueError` if the filter misses one of `sockets`. Returns a warning if it may miss others."""
        keys = (wanted.keys() & self._private) - self._visible
        candidates = sockets() if keys else []
        self._visible.update(key for key in keys if any(key in socket.shared.values for socket in candidates))
        if not (key := min(keys - self._visible, default=None)):
            return None
        if any(matches(values_of(socket), wanted) for socket in candidates):
            raise ValueError(HIDDEN_KEY % key)
        return HIDDEN_KEY % key
