"""Tells the node which namespaces clients can enter. Nodes check the keys of push against them."""

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ..link.outbox import Outbox

MAX_NAMED = 32


def check_namespace(namespace: str) -> None:
    if not namespace.startswith("/"):
        raise ValueError(f"A namespace must start with a slash: /{namespace}")


class Namespaces:
    def __init__(self, served: Callable[[], Collection[str]]) -> None:
        """`served` returns the names. `*` stands for any."""
        self._served = served
        self._told: list[str] = []
        self._outbox: Outbox | None = None

    def for_hello(self) -> list[str]:
        self._told = self.current()
        return self._told

    def note_link(self, outbox: "Outbox") -> None:
        self._outbox = outbox
        self.report()

    def report(self) -> None:
        """An application can add handlers while it runs."""
        if self._outbox and (names := self.current()) != self._told:
            self._told = names
            self._outbox.send("namespaces", names)

    def note_move(self) -> None:
        """A report since the hello has gone to the previous node."""
        self._told = []
        self.report()

    def current(self) -> list[str]:
        names = self._served()
        return ["*"] if len(names) > MAX_NAMED else sorted({"/", *map(str, names)})
