"""Chooses the one server of a process that uses the cluster."""

import logging
import multiprocessing
import os
import sys
from typing import Any, NoReturn

from flotilla_worker import ConfigurationError
from flotilla_worker.standby.takeover import STARTUP_FAILURE

from ..settings import log, print_notice

# These reloaders start a process again after `STARTUP_FAILURE`. By the module of each: the variable of its child.
RELOADERS = {"django.utils.autoreload": "RUN_MAIN", "werkzeug": "WERKZEUG_RUN_MAIN", "bottle": "BOTTLE_CHILD"}
TWO_SERVERS = (
    "This process has two Socket.IO servers with different handlers, and a cluster runs one application. Run the other "
    "in a process with a cluster of its own, or create it with the class of python-socketio"
)

servers: list[Any] = []


def fail(error: ConfigurationError) -> NoReturn:
    """Ends the process from any task or thread. Its web server would go on and look healthy."""
    try:
        log.critical("%s", error)
        logging.shutdown()
        sys.stdout.flush()
    finally:
        os._exit(1 if is_child_of_reloader() else STARTUP_FAILURE)


def is_child_of_reloader() -> bool:
    """The workers of a web server can inherit such a variable."""
    if is_part_of_web_server():
        return False
    return any(module in sys.modules and os.environ.get(name) == "true" for module, name in RELOADERS.items())


def has_handlers() -> bool:
    return any(server.bridge.has_handlers() for server in servers)


def announce(reason: str) -> None:
    print_notice(f"this process becomes a worker, because {reason}. FLOTILLA_ROLE=job prevents that")


def is_supervised() -> bool:
    """Such a process exits with its web server. Hypercorn's supervisor keeps the signal for itself."""
    return multiprocessing.parent_process() is not None


def is_part_of_web_server() -> bool:
    return is_supervised() or "gunicorn.arbiter" in sys.modules


def check_alone(server: Any) -> None:
    if any(other is not server and other.bridge.is_serving for other in servers):
        raise ConfigurationError(TWO_SERVERS)


def retire_replaced() -> None:
    """Called for a new web server. WSGI has no event for the end of the last one, so its server may still run."""
    for server in servers[:-1]:
        if server.bridge.is_serving and not server.is_asyncio_based() and not servers[-1].bridge.is_started:
            server.shutdown()


def forget_links() -> None:
    """A forked child has no link. It emits as any other job does."""
    for server in servers:
        server.bridge.is_started = False


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=forget_links)
