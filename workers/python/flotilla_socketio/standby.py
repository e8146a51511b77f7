"""With the placement "single", finds the worker that must answer an HTTP request: the one that has the clients."""

import contextlib
import enum
import ipaddress
import math
import os
import socket
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import urlsplit

from flotilla_worker import ConfigurationError

if TYPE_CHECKING:
    from .bridge import Bridge

# A server-side event that the packages answer themselves: the active worker with its address, others with `None`.
ACTIVE_EVENT = "$flotilla:active"
# Counts the workers that have passed a request on. The active worker can change on the way.
HOPS_HEADER, MAX_HOPS = "flotilla-hops", 3
# Seconds for which a request waits for an active worker. A failover with the default settings is shorter.
ACTIVE_WAIT = 10
# Only a link tells the placement. Requests wait for the first one until so many seconds after the start.
FIRST_LINK_WAIT = 5
ASK_INTERVAL = 0.1
ADDRESS_FIX = "Set FLOTILLA_WORKER_URL of each worker to an address at which the others reach its own HTTP port"


class Address(NamedTuple):
    host: str
    port: int
    is_secure: bool

    @classmethod
    def parse(cls, text: object) -> "Address | None":
        with contextlib.suppress(ValueError):
            url = urlsplit(str(text))
            if url.scheme in ("http", "https") and url.hostname:
                return cls(url.hostname, url.port or (443 if url.scheme == "https" else 80), url.scheme == "https")
        return None

    @property
    def is_loopback(self) -> bool:
        with contextlib.suppress(ValueError):
            return ipaddress.ip_address(self.host).is_loopback
        return False

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{'https' if self.is_secure else 'http'}://{host}:{self.port}"


def address_in(variable: str, example: str) -> Address | None:
    text = os.environ.get(variable)
    address = Address.parse(text)
    if text and not address:
        raise ConfigurationError(f"Set {variable} to a URL such as {example}")
    return address


def local_paths() -> tuple[str, ...]:
    text = os.environ.get("FLOTILLA_LOCAL_PATHS", "").strip()
    paths = tuple(path.strip() for path in text.split(",")) if text else ()
    if not all(path.startswith("/") for path in paths):
        raise ConfigurationError("Set FLOTILLA_LOCAL_PATHS to paths such as /healthz,/metrics")
    return paths


class Outcome(enum.Enum):
    HERE = enum.auto()
    NOBODY = enum.auto()


Destination = Address | Outcome


class Standby:
    """Any thread may call it."""

    def __init__(self, bridge: "Bridge") -> None:
        # The address on which the web server listens: a tuple for TCP.
        self.own_listener: object = None
        # One item for each request that waits for the active worker, or for its answer.
        self.open_requests: list[None] = []
        self._bridge = bridge
        self._given_address = address_in("FLOTILLA_WORKER_URL", "http://10.0.0.1:8000")
        self._local_paths = local_paths()
        self._is_single: bool | None = None
        self._link_host = ""
        self._started_at = self._asked_at = -math.inf
        self._found: tuple[float, Destination] = (-math.inf, Outcome.NOBODY)

    def note_start(self) -> None:
        self._started_at = time.monotonic()

    def note_link(self, welcome: dict[str, Any], local_host: str) -> None:
        self._is_single, self._link_host = welcome.get("placement") == "single", local_host

    @property
    def is_active(self) -> bool:
        """The result of the check for load balancers."""
        return self._bridge.is_linked and self.answers_itself

    @property
    def answers_itself(self) -> bool:
        if self._is_single is None:
            return time.monotonic() - self._started_at > FIRST_LINK_WAIT
        return not self._is_single or self._bridge.has_single_key

    def is_local(self, method: str, path: str, headers: list[tuple[str, str]]) -> bool:
        """The names of `headers` are in lower case."""
        values = dict(headers)
        # A probe of Kubernetes asks about this process.
        is_probe = values.get("user-agent", "").startswith("kube-probe/") and "x-forwarded-for" not in values
        return path.startswith(self._local_paths) or (method == "GET" and is_probe)

    def answer(self) -> dict[str, str | None] | None:
        """The answer to `ACTIVE_EVENT`."""
        if not self._bridge.has_single_key:
            return None
        address = self._own_address()
        return {"url": str(address) if address else None, "machine": socket.gethostname()}

    def _own_address(self) -> Address | None:
        if self._given_address:
            return self._given_address
        if isinstance(bound := self.own_listener, tuple):
            return Address(self._link_host if bound[0] in ("0.0.0.0", "::") else bound[0], bound[1], False)
        return None

    @contextlib.contextmanager
    def passing_on(self) -> Iterator[None]:
        self.open_requests.append(None)
        try:
            yield
        finally:
            self.open_requests.pop()

    def find(self, hops: int) -> Iterator[float | Destination]:
        """Yields the seconds to sleep, and at last the destination.

        Asks anew for each request, so that none goes to a worker that has stopped or hangs. Requests that wait together
        share a question.
        """
        began, pause = time.monotonic(), 0.001
        while not self.answers_itself:
            now, (found_at, found) = time.monotonic(), self._found
            if hops >= MAX_HOPS or now - began > ACTIVE_WAIT or self._bridge.has_ended:
                yield Outcome.NOBODY
                return
            if found_at >= began:
                yield found
                return
            if found_at >= self._asked_at or now - self._asked_at > ASK_INTERVAL:
                self._asked_at = now
                self._bridge.ask_workers(ACTIVE_EVENT, self._note_answer)
            yield pause
            pause = min(1.5 * pause, ASK_INTERVAL)
        yield Outcome.HERE

    def _note_answer(self, answer: dict[str, Any] | None) -> None:
        if answer:
            self._found = (time.monotonic(), self._read(answer["url"], answer["machine"]))

    def _read(self, url: str | None, machine: str) -> Destination:
        address, is_near = Address.parse(url), machine == socket.gethostname()
        if is_near and address == self._own_address():
            self._bridge.warn_once(
                "shared port",
                "this standby has no port apart from that of the active worker, so it answers HTTP from its own "
                "memory. Give each worker its own port",
            )
            return Outcome.HERE
        if address and (is_near or not address.is_loopback):
            return address
        self.warn_unreachable(f"it listens on {url or 'no known TCP port'} of {machine}")
        return Outcome.NOBODY

    def warn_unreachable(self, cause: str) -> None:
        message = f"this standby cannot pass a request on to the active worker: {cause}. {ADDRESS_FIX}"
        self._bridge.warn_once("active worker", message)
