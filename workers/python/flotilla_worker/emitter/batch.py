"""Collects the calls of emitters, and sends them in few requests."""

import asyncio
import itertools
import threading
from collections.abc import Callable
from contextvars import ContextVar, Token
from typing import Any, NamedTuple, ParamSpec, TypeVar

from .local import LocalClient
from .push import PushClient, PushError

P = ParamSpec("P")
T = TypeVar("T")
MAX_CALLS = 1000
MAX_CHARACTERS = 256 * 1024
# With these, one call of a batch may be the cause.
STATUSES_OF_ONE_CALL = (400, 403, 404, 413)


class Call(NamedTuple):
    client: PushClient | LocalClient
    name: str
    body: str


class Batch:
    """Inside `with` or `async with`, the calls of all emitters of this thread or task return at once.

    They are sent in order, in parts of up to 1,000, and at the end of the block, also after an exception.
    The call that sends a part, or the end of the block, raises the part's `PushError`.
    """

    def __init__(self) -> None:
        self.is_open = False
        self._calls: list[Call] = []
        self._characters = 0
        self._has_effect = False
        self._token: Token[Batch | None] | None = None
        # Tasks that begin inside the block share the batch.
        self._taking, self._sending = threading.Lock(), threading.Lock()

    def __enter__(self) -> None:
        if not ((outer := _batch.get()) and outer.is_open):
            self.is_open, self._token = True, _batch.set(self)

    def __exit__(self, *_: object) -> None:
        self._close()
        self.send()

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        self._close()
        await asyncio.to_thread(self.send)

    def _close(self) -> None:
        self.is_open = False
        if self._token:
            _batch.reset(self._token)
            self._token = None

    @property
    def is_due(self) -> bool:
        return not self.is_open or len(self._calls) >= MAX_CALLS or self._characters >= MAX_CHARACTERS

    def add(self, call: Call) -> None:
        with self._taking:
            self._calls.append(call)
            self._characters += len(call.body)

    def send(self) -> None:
        with self._sending:
            with self._taking:
                calls, self._calls, self._characters = self._calls, [], 0
            failed, error = post_all(calls)
            self._has_effect |= failed < len(calls)
        if error:
            # A retry of the whole block would repeat the other calls.
            error.happened = "unknown" if self._has_effect else error.happened
            error.add_note(f"In a batch, {failed} of the last {len(calls)} calls have failed or may have failed")
            raise error


_batch = ContextVar[Batch | None]("flotilla_batch", default=None)
_is_on_loop = ContextVar("flotilla_is_on_loop", default=False)


def is_collecting() -> bool:
    """Whether a `PushError` in this thread or task can belong to earlier calls."""
    return _batch.get() is not None


def post_all(calls: list[Call]) -> tuple[int, PushError | None]:
    """Returns the number of failed calls, and the cause. Only a call that the nodes refuse does not stop the others."""
    parts = [list(part) for _, part in itertools.groupby(calls, lambda call: call.client)][::-1]
    failed, first_error = 0, None
    while parts:
        part = parts.pop()
        try:
            post(part)
        except PushError as error:
            if error.status not in STATUSES_OF_ONE_CALL or error.happened != "no":
                return failed + sum(map(len, (part, *parts))), error
            if len(part) == 1:
                failed, first_error = failed + 1, first_error or error
            elif error.code == "NotReplicated":
                parts += ([call] for call in reversed(part))
            else:
                parts += part[len(part) // 2 :], part[: len(part) // 2]
    return failed, first_error


def post(calls: list[Call]) -> None:
    client, name, body = calls[0]
    if len(calls) > 1:
        name, body = "batch", '{"calls":[' + ",".join(f'{{"{it.name}":{it.body}}}' for it in calls) + "]}"
    client.call(name, body)


def send_or_collect(call: Call) -> None:
    if not (batch := _batch.get()):
        return post([call])
    batch.add(call)
    if batch.is_due and not _is_on_loop.get():
        batch.send()


def send_alone(call: Call, key: str | None) -> Any:
    """Returns the answer to a call that a batch cannot contain. The earlier calls of an open batch go first."""
    if batch := _batch.get():
        batch.send()
    return call.client.call(call.name, call.body, key)


async def without_blocking(method: Callable[P, T], *args: P.args, **options: P.kwargs) -> T:
    """Runs a method of `Emitter`. In a batch, it needs a thread only to send."""
    is_alone = options.get("count") or options.get("idempotency_key") is not None
    if is_alone or not (batch := _batch.get()):
        return await asyncio.to_thread(method, *args, **options)
    token = _is_on_loop.set(True)
    try:
        result = method(*args, **options)
    finally:
        _is_on_loop.reset(token)
    if batch.is_due:
        await asyncio.to_thread(batch.send)
    return result
