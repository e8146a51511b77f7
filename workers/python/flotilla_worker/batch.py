"""Collects the calls of emitters, and sends them in few requests."""

import asyncio
import itertools
import threading
from collections.abc import Callable
from contextvars import ContextVar
from typing import NamedTuple, ParamSpec

from .push import PushClient, PushError

P = ParamSpec("P")
MAX_CALLS = 1000
MAX_CHARACTERS = 256 * 1024
# With these, one call of a batch may be the cause.
STATUSES_OF_ONE_CALL = (400, 403, 404, 413)


class Call(NamedTuple):
    client: PushClient
    name: str
    body: str


class Batch:
    """Inside `with` or `async with`, the calls of all emitters of this thread or task return at once.

    They are sent in order, in parts of up to 1,000, and at the end of the block, also after an exception.
    The call that sends a part, or the end of the block, raises the part's `PushError`.
    """

    def __init__(self) -> None:
        self._calls: list[Call] = []
        self._characters = 0
        self._is_open = False
        # Tasks that begin inside the block share the batch.
        self._taking, self._sending = threading.Lock(), threading.Lock()

    def __enter__(self) -> None:
        if not open_batch():
            self._is_open = True
            _batch.set(self)

    def __exit__(self, *_: object) -> None:
        try:
            self.send()
        finally:
            self._is_open = False

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        try:
            while self._calls:
                await asyncio.to_thread(self.send)
        finally:
            self._is_open = False

    @property
    def is_full(self) -> bool:
        return len(self._calls) >= MAX_CALLS or self._characters >= MAX_CHARACTERS

    def add(self, call: Call) -> None:
        if self.is_full:
            self.send()
        with self._taking:
            self._calls.append(call)
            self._characters += len(call.body)

    def send(self) -> None:
        with self._sending:
            with self._taking:
                calls, self._calls, self._characters = self._calls, [], 0
            send_all(calls)


_batch = ContextVar[Batch | None]("flotilla_batch", default=None)


def open_batch() -> Batch | None:
    batch = _batch.get()
    return batch if batch and batch._is_open else None


def send_all(calls: list[Call]) -> None:
    """A call that the nodes refuse does not stop the others. Any other failure does."""
    parts = [list(part) for _, part in itertools.groupby(calls, lambda call: call.client)][::-1]
    failed, first_error = 0, None
    while parts:
        part = parts.pop()
        try:
            post(part)
        except PushError as error:
            if error.status not in STATUSES_OF_ONE_CALL or error.happened != "no":
                failed, first_error = failed + sum(map(len, (part, *parts))), error
                break
            if half := len(part) // 2:
                parts += part[half:], part[:half]
            else:
                failed, first_error = failed + 1, first_error or error
    if first_error:
        first_error.add_note(f"In a batch, {failed} of the last {len(calls)} calls have failed or may have failed")
        raise first_error


def post(calls: list[Call]) -> None:
    client, name, body = calls[0]
    if len(calls) > 1:
        name, body = "batch", '{"calls":[' + ",".join(f'{{"{it.name}":{it.body}}}' for it in calls) + "]}"
    client.call(name, body)


def send_or_collect(call: Call) -> None:
    if batch := open_batch():
        batch.add(call)
    else:
        post([call])


async def without_blocking(method: Callable[P, None], *args: P.args, **options: P.kwargs) -> None:
    """Runs a method of `Emitter`. It needs a thread only to send."""
    while (batch := open_batch()) and batch.is_full:
        await asyncio.to_thread(batch.send)
    if batch:
        method(*args, **options)
    else:
        await asyncio.to_thread(method, *args, **options)
