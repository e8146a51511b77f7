"""Where a worker finds the nodes, what it tells them, and when it dials again."""

import contextlib
import errno
import itertools
import logging
import os
import platform
import random
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, ClassVar
from urllib.parse import urlsplit

from websockets.exceptions import ConnectionClosed, InvalidStatus

from .calls.outbound import Outbound
from .calls.packet_limits import PacketLimits
from .link.lease import Lease
from .link.payload import to_json
from .link.preferred_node import find_preferred_url
from .process.ready_file import ready_file
from .sockets.namespaces import Namespaces
from .standby.takeover import OLD_DATA, Takeover

# Equal to the version in pyproject.toml.
VERSION = "0.3.0"
# Only Windows has SIGBREAK. uvicorn stops its processes with it there.
STOP_SIGNALS = [getattr(signal, name) for name in ("SIGTERM", "SIGINT", "SIGBREAK") if hasattr(signal, name)]
# Seconds in which a node must answer the hello, `drain` or `release`, unless a large message is under way.
NODE_WAIT = 10
# Seconds in which a node must open a WebSocket. The time doubles after so many timeouts, up to `NODE_WAIT`.
DIAL_WAIT, TIMEOUTS_TO_DOUBLE = 2, 3
# For a move: the seconds in which dials may begin, and those between two dials.
MOVE_WAIT, MOVE_PAUSE = 4, 0.02
# Behind a balancer, a move may need so many dials to reach a node that takes it.
MIN_MOVE_DIALS = 8
# Seconds between two dials that look for another node, while the linked one is silent.
PROBE_PAUSE = 0.2

URL_FIX = "Set FLOTILLA_URL to the gateway.address of one or more nodes, such as ws://10.0.0.1:6001"
KEY_FIX = "Set FLOTILLA_KEY to one of the gateway.keys of the nodes"
PROGRAM_FIX = (
    "Give each application its own cluster, or set FLOTILLA_ROLE=job for one that only emits. If this is the same "
    "application with a different entry module or project name, set FLOTILLA_PROGRAM to the name in quotes"
)
CHANNEL_FIX = (
    "Give each application its own cluster. If this is the same application with a different channel for its message "
    "queue, set FLOTILLA_PROGRAM to {!r}"
)
ONLY_EMITS = (
    "this server has no handlers and the cluster serves another application, so it gets no clients. Its emits reach "
    "that application's clients. If it replaces that application, stop the other workers and start it with "
    "FLOTILLA_ROLE=worker"
)
# The close code for a worker without handlers that must link again, because it gains or loses the clients.
STANDING_CHANGED = 4411
# Close codes: the node does not understand this worker, or the cluster runs another application.
VIOLATION, OTHER_APPLICATION = 4400, 4409
# Seconds for which `flotilla try` may restart its nodes, before the worker warns that it has no link.
RESTART_WAIT = 60

log = logging.getLogger("flotilla_worker")


class ConfigurationError(Exception):
    """A setting is wrong, so another attempt cannot help."""


class UnfitNodeError(ConnectionError):
    """The worker cannot move its link to this node."""


def announce(line: str, logger: logging.Logger = log) -> None:
    """Reports a fact that needs no action. Python hides the level `INFO` by default."""
    if logger.hasHandlers() and logger.isEnabledFor(logging.INFO):
        logger.info("%s", line)
    elif sys.stderr and logger.isEnabledFor(logging.WARNING):
        with contextlib.suppress(OSError, ValueError):
            sys.stderr.write(f"Flotilla: {line}\n")


def worker_name() -> str:
    """The name of this process in the cluster."""
    return os.environ.get("FLOTILLA_WORKER_NAME") or f"{platform.node()[:50]}-{os.getpid()}"


def drain_seconds() -> float:
    """How long running handlers may take when the worker stops."""
    milliseconds = os.environ.get("FLOTILLA_WORKER_DRAIN_TIMEOUT") or "5000"
    if not milliseconds.isdecimal():
        raise ConfigurationError("Set FLOTILLA_WORKER_DRAIN_TIMEOUT to a number of milliseconds, such as 5000")
    return int(milliseconds) / 1000


def mutes_standby() -> bool:
    choice = os.environ.get("FLOTILLA_STANDBY_EMITS", "").strip()
    if choice not in ("", "local", "cluster"):
        raise ConfigurationError(f"FLOTILLA_STANDBY_EMITS is {choice!r}. Set it to local or cluster")
    return choice != "cluster"


def takes_over_at_once() -> bool:
    choice = os.environ.get("FLOTILLA_TAKEOVER", "").strip()
    if choice not in ("", "restart", "immediate"):
        raise ConfigurationError(f"FLOTILLA_TAKEOVER is {choice!r}. Set it to restart or immediate")
    return choice == "immediate"


def is_unavailable(error: BaseException) -> bool:
    """Whether a node is silent or out of service. The system skips only the addresses that refuse a connection."""
    return isinstance(error, TimeoutError) or (isinstance(error, InvalidStatus) and error.response.status_code == 503)


def further_addresses(found: Iterable[Any]) -> list[str]:
    """Takes the result of `getaddrinfo`, whose first address has been tried. Its order may prefer near nodes."""
    return [*dict.fromkeys(address[0] for *_, address in found)][1:]


def link_url(address: str) -> str:
    """Takes `http://` for `ws://`, and a path for a proxy in front of the node."""
    address = address.strip().rstrip("/").removesuffix("/v1/workers")
    if address.startswith("http"):
        address = "ws" + address.removeprefix("http")
    try:
        parts = urlsplit(address)
        if parts.scheme in ("ws", "wss") and parts.hostname and parts.port != 0 and "@" not in parts.netloc:
            return f"{address}/v1/workers"
    except ValueError:
        pass
    raise ConfigurationError(f"The address of a node is missing or invalid. {URL_FIX}")


class Nodes:
    """The nodes that a worker dials in turn."""

    # Whether any node has welcomed this process. From then on, its options cannot end it.
    was_welcomed: ClassVar[bool] = False

    def __init__(
        self, namespaces: Namespaces, outbound: Outbound, program: str, url: str | None = None, key: str | None = None
    ) -> None:
        self.namespaces = namespaces
        self.outbound = outbound
        # The field `calls` of the present link's hello, which a move repeats.
        self._calls: dict[str, object] = {}
        self.takeover = Takeover(takes_over_at_once(), outbound, log)
        self.packet_limits = PacketLimits()
        # Further fields of the hello.
        self.extras: dict[str, object] = {"program": program} if program else {}
        # Whether the server expects clients. One without handlers may exist only to emit.
        self.has_handlers: Callable[[], bool] = lambda: True
        # What the node of the last link knows, and what it has decided.
        self._lacks_handlers = False
        self._takes_clients = True
        # Whether the last link was only accepted because the worker had no handlers.
        self._is_tolerated = False
        # Takes the frame `settings`, and returns the element of `options`. Only Socket.IO servers have options.
        self.check_settings: Callable[[dict[str, Any]], str] | None = None
        self._restart_ends_at = 0.0
        urls = [link_url(part) for part in (url or os.environ.get("FLOTILLA_URL", "")).split(",")]
        key = (key or os.environ.get("FLOTILLA_KEY", "")).strip()
        if not (key.isascii() and key.isprintable()):
            raise ConfigurationError(f"The key must be printable ASCII. {KEY_FIX}")
        self.headers = {"Authorization": f"Bearer {key}".strip()}
        drain_seconds()
        urls = list(dict.fromkeys(urls))
        self._count = len(urls)
        # One node alone may refuse because it lags behind a change of the settings.
        self._refusing: set[str] = set()
        self._urls = random.sample(urls, len(urls))
        # The index of the URL that is in use.
        self._turn = -1
        self._preferred = find_preferred_url(urls)
        # The URL that the next link tries first.
        self.first_choice = self._preferred
        # The name of the last link, if it has ended without a handover. The cluster may not have noticed that yet.
        self.lost_link: str | None = None
        # `placement` in the welcome of the present link.
        self.placement: str | None = None
        # Of the last link.
        self.lease = Lease()
        self._failures = 0
        self._timeouts = 0
        self._was_linked = False
        self._logged_faults: set[str] = set()
        # Whether a warning has said that there is no link. `LinkReports` resets it.
        self.has_warned = False

    def next_url(self) -> str:
        if self._turn < 0:
            ready_file.clear()
        url = self.first_choice or next(self.other_urls())
        self.first_choice = None
        self._turn = self._urls.index(url)
        return url

    def other_urls(self) -> Iterator[str]:
        """Goes round without end. Includes the present URL, which may belong to a balancer."""
        return itertools.islice(itertools.cycle(self._urls), self._turn + 1, None)

    @property
    def dial_seconds(self) -> int:
        """Short at first, so that a silent node costs little. A slow network gets more time later."""
        return min(DIAL_WAIT << min(self._timeouts // TIMEOUTS_TO_DOUBLE, 8), NODE_WAIT)

    def urls_for_move(self, is_return: bool) -> Iterable[str]:
        if is_return and self._preferred:
            return [self._preferred]
        deadline = time.monotonic() + MOVE_WAIT
        urls = itertools.islice(self.other_urls(), max(MIN_MOVE_DIALS, 2 * self._count))
        return itertools.takewhile(lambda _url: time.monotonic() < deadline, urls)

    def hello(self, url: str, ticket: str | None = None) -> str:
        if ticket is None:
            self._calls = self.outbound.next_hello()
            self._lacks_handlers = not self.has_handlers() and os.environ.get("FLOTILLA_ROLE", "").strip() != "worker"
        hello = {
            "version": 1,
            "name": worker_name(),
            "application": os.environ.get("FLOTILLA_APPLICATION", ""),
            "package": f"python {VERSION}",
            "calls": self._calls,
            "lacks_handlers": self._lacks_handlers,
            # Only nodes of 0.2.0 read the six constants.
            "admits": True,
            "last_changes": True,
            "lease": True,
            "moves": True,
            "presence": True,
            "sockets_parts": True,
            **self.takeover.hello(),
            **self.extras,
        }
        if self._preferred:
            hello["preferred"] = url == self._preferred
        if ticket is not None:
            return to_json(hello | {"namespaces": self.namespaces.current(), "ticket": ticket})
        if self.lost_link is not None:
            hello["replaces"] = self.lost_link
        elif self.check_settings and not Nodes.was_welcomed:
            hello["checks_settings"] = True
        return to_json(hello | {"namespaces": self.namespaces.for_hello()})

    def answer_settings(self, offer: dict[str, Any]) -> str:
        """Returns the reply to the frame `settings`. Raises `ConfigurationError`."""
        block = self.check_settings(offer) if self.check_settings else ""
        if offer["trial"]:
            self._restart_ends_at = time.monotonic() + RESTART_WAIT
        return to_json([0, ["options", block]])

    def check(self, welcome: dict[str, Any], ticket: str | None) -> None:
        if ticket is not None and "arrival" not in welcome:
            raise UnfitNodeError("the node has not accepted the ticket to move this worker's sockets")
        # Who is active, and who has which key, holds only for one placement. Another one needs a new link.
        if ticket is not None and welcome.get("placement") != self.placement:
            raise UnfitNodeError("the node has a different gateway.placement")

    def linked(self) -> None:
        self._failures = self._timeouts = 0
        self._was_linked = True
        Nodes.was_welcomed = True
        self._restart_ends_at = 0.0
        self._logged_faults.clear()
        ready_file.write()

    def note_standing(self, welcome: dict[str, Any]) -> None:
        takes_clients = welcome.get("takes_clients", True)
        if self._takes_clients and not takes_clients:
            announce(ONLY_EMITS)
        self._takes_clients = takes_clients
        self._is_tolerated = self._lacks_handlers

    def take_first_handler(self) -> bool:
        """Returns true once, when a server that had no handlers has added one."""
        if not (self._lacks_handlers and self.has_handlers()):
            return False
        self._lacks_handlers = False
        self._is_tolerated = not self._takes_clients
        return True

    def moved(self, url: str) -> None:
        self._turn = self._urls.index(url)
        self.namespaces.note_move()

    def urls_to_ask(self) -> list[str]:
        """After a stop without a handover, the worker dials each node once. Earlier responses may be old or missing."""
        return list(self._urls) if self.takeover.needs_witnesses else []

    def note_response(self, url: str, error: BaseException) -> None:
        tenure = error.response.headers.get("flotilla-tenure") if isinstance(error, InvalidStatus) else None
        self.takeover.last_tenure.note_failed_dial(url, is_refused(error), tenure)

    def failed(self, error: BaseException) -> float:
        """Returns the seconds until the next attempt. Raises if all nodes refuse the worker before its first link."""
        if close_code(error) == OLD_DATA:
            self.takeover.restart()
            return NODE_WAIT
        if close_code(error) == STANDING_CHANGED:
            return 0
        url = self._urls[self._turn]
        self.note_response(url, error)
        node = urlsplit(url).netloc
        fault = misconfiguration(node, error, self.extras.get("program", ""))
        if fault and self._lacks_handlers and close_code(error) == OTHER_APPLICATION:
            fault += ". If this server replaces the other one, set FLOTILLA_ROLE=worker"
        (self._refusing.add if fault else self._refusing.discard)(url)
        is_lasting = len(self._refusing) == self._count or close_code(error) == OTHER_APPLICATION
        if (is_lasting and not self._was_linked) or (self._is_tolerated and close_code(error) == OTHER_APPLICATION):
            raise ConfigurationError(fault) from None
        # Another process of the application can cause the restart before this one has reached a node.
        if not self._was_linked and not self._restart_ends_at and os.environ.get("FLOTILLA_TRY_FOLDER"):
            self._restart_ends_at = time.monotonic() + RESTART_WAIT
        if not fault and time.monotonic() < self._restart_ends_at:
            return PROBE_PAUSE
        self._failures += 1
        self._timeouts += isinstance(error, TimeoutError)
        if fault and fault not in self._logged_faults:
            self._logged_faults.add(fault)
            self.has_warned = True
            log.warning("no link: %s", fault)
        elif not fault and self._failures <= self._count:
            self.has_warned = True
            log.warning("no link to the node at %s: %s", node, describe(error))
        return min(0.05 * self._failures, 1) * random.uniform(0.5, 1)


def describe(error: BaseException) -> str:
    if isinstance(error, InvalidStatus):
        return f"HTTP {error.response.status_code}"
    if isinstance(error, ConnectionClosed) and not error.rcvd and not error.sent:
        return "the connection was lost"
    return repr(error)


def is_refused(error: BaseException) -> bool:
    """Whether nothing listens at an address. For a name with several addresses, asyncio merges their errors."""
    return isinstance(error, ConnectionRefusedError) or f"[Errno {errno.ECONNREFUSED}]" in str(error)


def close_code(error: BaseException) -> int | None:
    return error.rcvd.code if isinstance(error, ConnectionClosed) and error.rcvd else None


def misconfiguration(node: str, error: BaseException, program: object) -> str | None:
    if isinstance(error, UnfitNodeError):
        return str(error)
    if isinstance(error, InvalidStatus) and error.response.status_code == 401:
        return f"The node at {node} refused the key. {KEY_FIX}"
    if isinstance(error, InvalidStatus) and error.response.status_code in (200, 400, 404):
        return f"{node} does not accept workers. {URL_FIX}"
    if isinstance(error, ConnectionClosed) and error.rcvd and error.rcvd.code in (VIOLATION, OTHER_APPLICATION):
        fix = f". {PROGRAM_FIX}" if "one program" in error.rcvd.reason else ""
        if "one channel" in error.rcvd.reason:
            fix = f". {CHANNEL_FIX.format(program)}"
        return f"The node at {node} refused this worker: {error.rcvd.reason}{fix}"
    return None
