"""With the placement "single", finds the worker that must answer an HTTP request: the one that has the clients."""

import contextlib
import enum
import math
import os
import socket
import ssl
import time
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from flotilla_worker import ConfigurationError

from ..process import process
from .active_port import ActivePort, Address, address_in

if TYPE_CHECKING:
    from ..calls.bridge import Bridge

# A server-side event that the packages answer themselves: the active worker with its address, others with `None`.
ACTIVE_EVENT = "$flotilla:active"
# Counts the workers that have passed a request on. The active worker can change on the way.
HOPS_HEADER, MAX_HOPS = "flotilla-hops", 3
# Requests stop waiting when the active worker has been missing for so many seconds. A default failover is shorter.
ACTIVE_WAIT = 10
# The same without a link. In this time, a worker reaches another node if there is one.
LINK_WAIT = 2
# The same for an active worker whose port is closed. It may be about to hand over.
PORT_WAIT = 2
# The same at a worker that has handed over. A balancer's retry then finds its port closed.
STOPPED_WAIT = 0.2
# Only a link tells the placement. Requests wait for the first one until so many seconds after the start.
FIRST_LINK_WAIT = 5
ASK_INTERVAL = 0.1
ADDRESS_FIX = "Set FLOTILLA_WORKER_URL of each worker to an address at which the others reach its own HTTP port"
# Scrapers and health checks ask these paths about one process.
PROCESS_PATHS = ("/healthz", "/metrics")


def local_paths() -> tuple[str, ...]:
    text = os.environ.get("FLOTILLA_LOCAL_PATHS", "").strip()
    paths = tuple(path.strip() for path in text.split(",")) if text else ()
    if not all(path.startswith("/") for path in paths):
        raise ConfigurationError("Set FLOTILLA_LOCAL_PATHS to paths such as /healthz,/metrics")
    return paths


class Outcome(enum.Enum):
    HERE = enum.auto()
    NOBODY = enum.auto()


class Obstacle(NamedTuple):
    """Why a standby responds with 503. Each `kind` gets one warning."""

    kind: str
    reason: str


NO_ACTIVE_WORKER = Obstacle(
    "no active worker", "no worker reports that it is active. Check the nodes and the active worker"
)
SHARED_PORT = (
    "this standby exits, because it shares its port with the active worker, and could not pass requests on. Give each "
    "worker its own port, or run one process per port, as with gunicorn -w 1"
)
WEBSOCKET = Obstacle(
    "own websocket",
    "it cannot proxy the application's own WebSockets. Let the load balancer check /socket.io/active",
)


def unreachable(cause: str) -> Obstacle:
    return Obstacle("active worker", f"it cannot pass a request on to the active worker: {cause}. {ADDRESS_FIX}")


Destination = ActivePort | Obstacle | Outcome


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
        # Whether the link has brought a lease. Only a node with a quorum gives one.
        self._has_lease = False
        self._started_at = self._asked_at = self._confirmed_at = self._lease_ended_at = -math.inf
        self._last_active: Destination = NO_ACTIVE_WORKER
        # Since when `_last_active` is unconfirmed. All requests share this clock, so an outage has one wait.
        self._missing_since = math.inf

    def note_start(self) -> None:
        self._started_at = time.monotonic()

    def note_link(self, welcome: dict[str, Any], local_host: str) -> None:
        self._is_single, self._link_host = welcome.get("placement") == "single", local_host

    def note_lease(self) -> None:
        """Learns the active worker before a request needs it, because nobody can be asked in an outage."""
        if not self._is_single:
            return
        if not self._has_lease:
            # The cluster may choose another worker now, so requests wait as at a handover.
            if self._last_active is not NO_ACTIVE_WORKER:
                self._missing_since = math.inf
            self._doubt()
            self._has_lease = True
        if self._bridge.has_single_key:
            return self._confirm(Outcome.HERE)
        if self._last_active is Outcome.HERE:
            self._doubt()
        if self._missing_since < math.inf and not self.answers_itself:
            self._ask()

    def note_workers(self) -> None:
        self._doubt()
        # Another process may have the same address now.
        if isinstance(last := self._last_active, ActivePort):
            last.forget_probe()

    def note_end_of_link(self) -> None:
        if self._has_lease:
            self._lease_ended_at = time.monotonic()
        self._has_lease = False
        self._doubt()

    @property
    def is_active(self) -> bool:
        """The result of the check for load balancers."""
        bridge = self._bridge
        return bridge.is_linked and not bridge.has_ended and (not self._is_single or self.answers_itself)

    @property
    def answers_itself(self) -> bool:
        nodes = self._bridge.nodes
        if self._is_single is None:
            is_expected = nodes.takeover.expects_standbys and self._bridge.is_started
            return not is_expected and time.monotonic() - self._started_at > FIRST_LINK_WAIT
        if not self._is_single:
            return True
        # After a pause of the process, the lease has run out before the link has noticed.
        return nodes.lease.is_valid(time.monotonic()) and self._bridge.has_single_key

    def is_local(self, method: str, path: str, headers: list[tuple[str, str]]) -> bool:
        """The names of `headers` are in lower case."""
        if path.startswith(self._local_paths):
            return True
        values = dict(headers)
        # A request that has come through a proxy asks about the application, not about this process.
        if "x-forwarded-for" in values or method not in ("GET", "HEAD"):
            return False
        is_process_path = not self._local_paths and path.removesuffix("/") in PROCESS_PATHS
        return is_process_path or values.get("user-agent", "").startswith("kube-probe/")

    def answer(self, is_stopping: bool) -> dict[str, object] | None:
        """The answer to `ACTIVE_EVENT`."""
        if not self._bridge.has_single_key:
            return None
        self._confirm(Outcome.HERE)
        address = self._own_address()
        url = str(address) if address else None
        return {"url": url, "machine": socket.gethostname(), "stopping": is_stopping}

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

    def route(self, hops: int, is_websocket: bool, failures: list[OSError]) -> Iterator[float | ActivePort | Outcome]:
        """Yields seconds to sleep, ports to connect to, and at last an outcome.

        The caller goes on after a port only if it could not connect, and has added the error to `failures`. So a
        further attempt cannot run the request twice.
        """
        began = time.monotonic()
        while isinstance(found := (yield from self._find(began)), ActivePort):
            if is_websocket or hops >= MAX_HOPS:
                found = WEBSOCKET if is_websocket else Outcome.NOBODY
                break
            yield found
            if isinstance(failures[-1], ssl.SSLError) or not self._expects_successor(found, began):
                found = unreachable(f"{found.address}: {failures[-1]!r}")
                break
            yield ASK_INTERVAL
        if isinstance(found, Obstacle):
            self._bridge.warn_once(
                found.kind, f"this worker responds to HTTP requests with 503, because {found.reason}"
            )
        yield Outcome.HERE if found is Outcome.HERE else Outcome.NOBODY

    def _expects_successor(self, port: ActivePort, began: float) -> bool:
        """Whether a request waits for another worker, after it has failed to connect."""
        now = time.monotonic()
        if now - min(began, port.failing_since, self._missing_since) >= ACTIVE_WAIT:
            return False
        return now - port.failing_since < PORT_WAIT if self._has_lease else not self._bridge.has_ended

    def _find(self, began: float) -> Generator[float, None, Destination]:
        """Asks anew for each request, so that none goes to a worker that has stopped or hangs.

        Requests that wait together share a question.
        """
        last_confirmation, pause = self._confirmed_at, 0.001
        # Only `answers_itself` lets a request stay here, because it checks the lease.
        while self._confirmed_at == last_confirmation or self._last_active is Outcome.HERE:
            if found := self._without_answer(began):
                return found
            if self._confirmed_at >= self._asked_at or time.monotonic() - self._asked_at > ASK_INTERVAL:
                self._ask()
            yield pause
            pause = min(1.5 * pause, ASK_INTERVAL)
        return self._last_active

    def _without_answer(self, began: float) -> Destination | None:
        """`None` while the request must wait for the active worker's answer."""
        if self.answers_itself:
            return Outcome.HERE
        if self._bridge.nodes.takeover.is_restarting:
            return Outcome.NOBODY
        if self._is_single is None:
            return NO_ACTIVE_WORKER if time.monotonic() - self._started_at > FIRST_LINK_WAIT else None
        self._doubt()
        has_lease, waited = self._has_lease, time.monotonic() - min(began, self._missing_since)
        if self._bridge.has_ended:
            # This worker has handed over, and can no longer ask who has its clients.
            if self._last_active is not Outcome.HERE:
                return self._last_active
            return None if time.monotonic() - began < STOPPED_WAIT else Outcome.NOBODY
        if has_lease:
            return None if waited < ACTIVE_WAIT else NO_ACTIVE_WORKER
        may_link_soon = min(waited, time.monotonic() - self._lease_ended_at) < LINK_WAIT
        if may_link_soon and waited < ACTIVE_WAIT:
            return None
        return NO_ACTIVE_WORKER if self._last_active is Outcome.HERE else self._last_active

    def _doubt(self) -> None:
        if self._missing_since == math.inf:
            self._missing_since = time.monotonic()

    def _confirm(self, active: Destination) -> None:
        if isinstance(last := self._last_active, ActivePort):
            last.is_abandoned = last is not active
        self._last_active, self._missing_since, self._confirmed_at = active, math.inf, time.monotonic()

    def _ask(self) -> None:
        self._asked_at = time.monotonic()
        self._bridge.ask_workers(ACTIVE_EVENT, self._note_answer)

    def _note_answer(self, answer: dict[str, Any] | None) -> None:
        if not answer or self._bridge.has_single_key:
            return
        address = Address.parse(answer["url"])
        if not (address and address == self._own_address() and answer["machine"] == socket.gethostname()):
            self._confirm(self._read(answer["url"], answer["machine"]))
        elif not answer.get("stopping"):
            process.fail(ConfigurationError(SHARED_PORT))

    def _read(self, url: str | None, machine: str) -> Destination:
        address = Address.parse(url)
        if not address or (address.is_loopback and machine != socket.gethostname()):
            return unreachable(f"it listens on {url or 'no known TCP port'} of {machine}")
        last = self._last_active
        return last if isinstance(last, ActivePort) and last.address == address else ActivePort(address)
