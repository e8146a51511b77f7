"""The questions of a worker that wait for their answer on one link."""

import asyncio
import contextlib
import itertools
from collections.abc import Iterator
from typing import Any

from .refusals import ClusterError


class Questions:
    def __init__(self) -> None:
        self._asks = itertools.count(1)
        self._open: dict[int, asyncio.Future[list[Any]]] = {}
        self._parts: dict[int, list[Any]] = {}

    @contextlib.contextmanager
    def open(self) -> Iterator[tuple[int, asyncio.Future[list[Any]]]]:
        """Gives the `ask` for a frame, and the future of its answer."""
        ask = next(self._asks)
        self._open[ask] = asyncio.Future()
        try:
            yield ask, self._open[ask]
        finally:
            del self._open[ask]
            self._parts.pop(ask, None)

    def add_part(self, ask: int, values: list[Any]) -> None:
        """Keeps the first values of a large answer."""
        if ask in self._open:
            self._parts.setdefault(ask, []).extend(values)

    def answer(self, ask: int, values: list[Any]) -> None:
        if (answer := self._open.get(ask)) and not answer.done():
            answer.set_result(self._parts.pop(ask, []) + values)

    def fail(self, ask: int, reason: str, code: str | None = None) -> None:
        if (answer := self._open.get(ask)) and not answer.done():
            answer.set_exception(ClusterError(reason, code) if code else ConnectionError(reason))

    def abandon(self) -> None:
        for ask in self._open:
            self.fail(ask, "the connection to the node closed before the answer arrived")
