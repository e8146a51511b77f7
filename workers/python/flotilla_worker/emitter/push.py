"""Calls the HTTP API of the nodes, and repeats a call until its outcome is known."""

import contextlib
import http.client
import json
import os
import random
import re
import threading
import time
import uuid
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit

from ..settings import ConfigurationError, log

URL_FIX = "Set FLOTILLA_PUSH_URL to the push.address of one or more nodes, such as http://10.0.0.1:7001"
KEY_FIX = "Set FLOTILLA_PUSH_KEY to one of the push.keys of the nodes"
REPEATED_STATUSES = (429, 502, 503, 504)
# The nodes remember an idempotency key for five minutes.
MAX_TIMEOUT = 240
# Seconds for one attempt: to connect, and to get the answer.
CONNECT_WAIT, ANSWER_WAIT = 2, 10
# A large call gets one more second for so many bytes.
BYTES_PER_SECOND = 1_500_000
# A node closes an idle connection at some time. One that is older than this is not used again.
MAX_IDLE_SECONDS = 2


class PushError(Exception):
    """A call has failed. `happened` is "no", or "unknown" if it may have taken effect."""

    def __init__(self, message: str, code: str, happened: str, status: int | None = None) -> None:
        super().__init__(message, code, happened, status)
        self.message, self.code, self.happened, self.status = message, code, happened, status

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"


class Node(NamedTuple):
    is_secure: bool
    host: str
    port: int | None
    path: str

    @classmethod
    def parse(cls, address: str) -> "Node":
        with contextlib.suppress(ValueError):
            url = urlsplit(address.strip())
            if url.scheme in ("http", "https") and url.hostname and "@" not in url.netloc:
                return cls(url.scheme == "https", url.hostname, url.port, url.path.rstrip("/").removesuffix("/v1"))
        raise ConfigurationError(f"The address of a node is missing or invalid. {URL_FIX}")


class Idle(NamedTuple):
    connection: http.client.HTTPConnection
    node: Node
    pid: int
    since: float


class PushClient:
    """Safe for threads, and across a fork."""

    def __init__(self, url: str | None, key: str | None, timeout: float, channel: str = "") -> None:
        self._nodes = [Node.parse(part) for part in (url or os.environ.get("FLOTILLA_PUSH_URL", "")).split(",")]
        key = (key or os.environ.get("FLOTILLA_PUSH_KEY", "")).strip()
        if not (key.isascii() and key.isprintable()):
            raise ConfigurationError(f"The key must be printable ASCII. {KEY_FIX}")
        if not 0 < timeout <= MAX_TIMEOUT:
            raise ValueError(f"timeout must be more than 0 and at most {MAX_TIMEOUT} seconds")
        self._headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {key}"} if key else {})
        if channel:
            self._headers["Flotilla-Channel"] = quote(channel)
        self._timeout = timeout
        self._turn = random.randrange(len(self._nodes))
        self._idle: list[Idle] = []
        self._hints: set[str] = set()
        self._lock = threading.Lock()

    def call(self, name: str, body: str, key: str | None = None) -> Any:
        """`key` is the caller's idempotency key."""
        headers = self._headers | {"Idempotency-Key": key or uuid.uuid4().hex}
        deadline = time.monotonic() + self._timeout
        turn, failures, happened = self._turn, 0, "no"
        while True:
            try:
                answer = self._attempt(self._nodes[turn % len(self._nodes)], name, body, headers, deadline)
            except PushError as error:
                if error.happened == "unknown":
                    happened = "unknown"
                error.happened = happened
                if error.code == "NotReplicated" and "Idempotency-Key" in headers and happened == "no" and not key:
                    # The cluster takes this call only without a key.
                    del headers["Idempotency-Key"]
                    continue
                is_safe = happened == "no" or "Idempotency-Key" in headers
                turn, failures = turn + 1, failures + 1
                # Each node gets one attempt before the first pause.
                pause = min(0.1 * 2 ** (failures // len(self._nodes)), 2) if failures % len(self._nodes) == 0 else 0
                if (
                    error.status not in (None, *REPEATED_STATUSES)
                    or not is_safe
                    or time.monotonic() + pause >= deadline
                ):
                    raise
                time.sleep(pause * random.uniform(0.5, 1))
            else:
                self._turn = turn
                self._report(answer.get("hint"))
                return answer

    def _report(self, hint: object) -> None:
        # A job may repeat one mistake for each of its users.
        if isinstance(hint, str) and (kind := re.sub(r"-?\d[\d.]*", "", hint)) not in self._hints:
            self._hints.add(kind)
            log.warning("the node reports a problem with an Emitter call: %s. This warning is not repeated", hint)

    def _attempt(self, node: Node, name: str, body: str, headers: dict[str, str], deadline: float) -> Any:
        connection, happened = self._connection(node), "no"
        left = max(deadline - time.monotonic(), 0.1)
        try:
            if not connection.sock:
                connection.timeout = min(CONNECT_WAIT, left)
                connection.connect()
            happened = "unknown"
            connection.sock.settimeout(min(ANSWER_WAIT + len(body) / BYTES_PER_SECOND, left))
            # A node that refuses a call answers before it has read the body.
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                connection.request("POST", f"{node.path}/v1/{name}", body.encode(), headers)
            response = connection.getresponse()
            text = response.read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            message = f"the node at {node.host}:{connection.port} does not answer: {error!r}. {URL_FIX}"
            raise PushError(message, "Unreachable", happened) from None
        with self._lock:
            self._idle.append(Idle(connection, node, os.getpid(), time.monotonic()))
        return parse_answer(response.status, text)

    def _connection(self, node: Node) -> http.client.HTTPConnection:
        with self._lock:
            while self._idle:
                idle = self._idle.pop()
                if (idle.node, idle.pid) == (node, os.getpid()) and time.monotonic() - idle.since < MAX_IDLE_SECONDS:
                    return idle.connection
                idle.connection.close()
        return (http.client.HTTPSConnection if node.is_secure else http.client.HTTPConnection)(node.host, node.port)

    def close(self) -> None:
        with self._lock:
            while self._idle:
                self._idle.pop().connection.close()


def parse_answer(status: int, text: bytes) -> Any:
    try:
        answer = json.loads(text)
        if status in (200, 202) and isinstance(answer, dict):
            return answer
        code, message, happened = (answer["error"][field] for field in ("code", "message", "happened"))
    except (ValueError, LookupError, TypeError):
        # A proxy in front of the nodes has answered, or another program.
        happened = "unknown" if status >= 500 else "no"
        raise PushError(
            f"HTTP {status} is not the response of a Flotilla node. {URL_FIX}", "BadAnswer", happened, status
        ) from None
    raise PushError(f"{message.rstrip('.')}. {KEY_FIX}" if status == 401 else message, code, happened, status)
