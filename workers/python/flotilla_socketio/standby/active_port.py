"""Connects a standby to the HTTP port of the active worker, and remembers failures so that few requests wait."""

import asyncio
import contextlib
import ipaddress
import math
import os
import ssl
import threading
import time
from collections.abc import Iterator
from typing import NamedTuple
from urllib.parse import urlsplit

from flotilla_worker import ConfigurationError
from flotilla_worker.process.forks import keep_from_children

from ..link.blocking_socket import Stream, open_stream

DIAL_TIMEOUT = 5
# After an attempt that took so many seconds to fail, further attempts run in the background.
SLOW_FAILURE = 1
# Seconds between two probes of a port that has TLS. Some web servers log each one.
PROBE_INTERVAL = 30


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


class ActivePort:
    """Any thread may call it. The methods raise `ssl.SSLError` if waiting does not help, and else an `OSError`.

    A worker cannot see whether its web server has TLS, and so announces `http://`. For a request that came by HTTPS,
    the caller passes a `probe`: a request without effects, which shows whether the port answers plain HTTP.
    """

    def __init__(self, address: Address) -> None:
        self.address = address
        # By `time.monotonic`: the first failure since the last success.
        self.failing_since = math.inf
        # Ends the attempts in the background.
        self.is_abandoned = False
        self._watching = threading.Lock()
        self.forget_probe()

    def forget_probe(self) -> None:
        self._is_scheme_known = self.address.is_secure
        self._probe_failed_at = -math.inf

    async def connect_async(self, probe: bytes) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        host, port, is_secure = self.address
        with self._attempt():
            if probe and not self._is_scheme_known:
                await asyncio.to_thread(self._probe, "threading", probe)
            opening = asyncio.open_connection(host, port, ssl=is_secure or None)
            reader, writer = await asyncio.wait_for(opening, DIAL_TIMEOUT)
            keep_from_children(writer.get_extra_info("socket"))
            return reader, writer

    def connect_blocking(self, async_mode: str, probe: bytes) -> Stream:
        with self._attempt():
            if probe and not self._is_scheme_known:
                self._probe(async_mode, probe)
            return open_stream(async_mode, *self.address, DIAL_TIMEOUT)

    def _probe(self, async_mode: str, probe: bytes) -> None:
        if time.monotonic() - self._probe_failed_at > PROBE_INTERVAL:
            stream = open_stream(async_mode, *self.address, DIAL_TIMEOUT)
            with stream.socket, contextlib.suppress(ConnectionError):
                stream.socket.settimeout(DIAL_TIMEOUT)
                stream.socket.sendall(probe)
                # A port with TLS closes the connection, at most after an alert.
                if stream.read().startswith(b"H"):
                    self._is_scheme_known = True
                    return
            self._probe_failed_at = time.monotonic()
        raise ssl.SSLError("the port does not answer without TLS")

    @contextlib.contextmanager
    def _attempt(self) -> Iterator[None]:
        if self._watching.locked():
            raise TimeoutError("it does not answer")
        began = time.monotonic()
        try:
            yield
        except OSError:
            self.failing_since = min(self.failing_since, time.monotonic())
            if time.monotonic() - began >= SLOW_FAILURE and self._watching.acquire(blocking=False):
                threading.Thread(target=self._watch, name="flotilla-active-port", daemon=True).start()
            raise
        self.failing_since = math.inf

    def _watch(self) -> None:
        """Dials until an attempt succeeds or fails quickly."""
        try:
            while not self.is_abandoned:
                began = time.monotonic()
                with contextlib.suppress(OSError), open_stream("threading", *self.address, DIAL_TIMEOUT).socket:
                    return
                if time.monotonic() - began < SLOW_FAILURE:
                    return
        finally:
            self._watching.release()
