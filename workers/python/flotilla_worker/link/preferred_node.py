"""Reads FLOTILLA_PREFERRED_NODE, which selects one of the worker's addresses."""

import contextlib
import logging
import os
from urllib.parse import SplitResult, urlsplit

UNKNOWN = (
    "FLOTILLA_PREFERRED_NODE has no effect, because FLOTILLA_URL lacks %r. "
    "Leave it empty, or set it on each machine to one of %s"
)

log = logging.getLogger("flotilla_worker")


def find_preferred_url(urls: list[str]) -> str | None:
    """An unknown node is no error, because `install` also sets the variable beside a user's own FLOTILLA_URL."""
    text = os.environ.get("FLOTILLA_PREFERRED_NODE", "").strip()
    if not text:
        return None
    with contextlib.suppress(ValueError):
        wanted = urlsplit(text if "://" in text else f"//{text}")
        for url in urls:
            if matches(urlsplit(url), wanted):
                return url
    log.warning(UNKNOWN, text, ", ".join(urlsplit(url).netloc for url in urls))
    return None


def matches(url: SplitResult, wanted: SplitResult) -> bool:
    port = url.port or (443 if url.scheme == "wss" else 80)
    has_path = f"{url.path}/".startswith(f"{wanted.path.rstrip('/')}/")
    return url.hostname == wanted.hostname and wanted.port in (None, port) and has_path
