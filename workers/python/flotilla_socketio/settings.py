"""The settings of a server that come from the environment."""

import logging
import os

from flotilla_worker import ConfigurationError
from flotilla_worker.settings import announce

log = logging.getLogger("flotilla_socketio")

SKIP_ADVICE = "If the middleware does not authenticate clients, set FLOTILLA_MIDDLEWARE=skip"


def print_notice(line: str) -> None:
    announce(line, log)


def has_cluster() -> bool:
    return bool(os.environ.get("FLOTILLA_URL"))


def role() -> str:
    """Empty if the process decides by its web server."""
    value = os.environ.get("FLOTILLA_ROLE", "").strip()
    if value not in ("", "worker", "job"):
        raise ConfigurationError(f"FLOTILLA_ROLE is {value!r}. Set it to worker or job, or remove it")
    return value


def session_keys() -> frozenset[str]:
    """The keys of the application's sessions that the cluster gets, so that filters can select by them."""
    return frozenset(key.strip() for key in os.environ.get("FLOTILLA_SESSION_KEYS", "").split(",")) - {""}


def keeps_adapter() -> bool:
    value = os.environ.get("FLOTILLA_ADAPTER", "").strip()
    if value not in ("", "keep"):
        raise ConfigurationError(f"FLOTILLA_ADAPTER is {value!r}. Set it to keep, or remove it")
    return value == "keep"


def skips_middleware() -> bool:
    """Whether the user has said that the HTTP middleware checks no login."""
    value = os.environ.get("FLOTILLA_MIDDLEWARE", "").strip()
    if value not in ("", "skip"):
        raise ConfigurationError(f"FLOTILLA_MIDDLEWARE is {value!r}. Set it to skip, or remove it")
    return value == "skip"


def reconnects_at_handover() -> bool:
    handover = os.environ.get("FLOTILLA_HANDOVER") or "reconnect"
    if handover not in ("seamless", "reconnect"):
        raise ConfigurationError(f"FLOTILLA_HANDOVER is {handover!r}. Set it to seamless or reconnect")
    if keeps_adapter() and handover == "seamless":
        raise ConfigurationError(
            'FLOTILLA_ADAPTER=keep needs the handover "reconnect": between two workers, a client would miss the '
            "packets of old servers. Remove FLOTILLA_HANDOVER"
        )
    return handover == "reconnect"


def has_push() -> bool:
    return bool(os.environ.get("FLOTILLA_PUSH_URL"))
