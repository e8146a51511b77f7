"""Passes the calls of an emitter without a URL to the process's own server, so that unit tests need no node."""

from collections.abc import Callable
from typing import Any

from ..settings import ConfigurationError
from .push import URL_FIX

NO_SERVER = f"An Emitter has no URL, and no server of flotilla_socketio listens in this process. {URL_FIX}"


class LocalClient:
    """Has the methods of `PushClient`."""

    # Set by `flotilla_socketio`. It takes the arguments of `call`, and returns `None` if no server listens.
    run: Callable[[str, str, str | None], dict[str, Any] | None] | None = None

    def call(self, name: str, body: str, key: str | None = None) -> Any:
        if (answer := self.run(name, body, key) if self.run else None) is None:
            raise ConfigurationError(NO_SERVER)
        return answer

    def close(self) -> None:
        """There is no connection to close."""


local_client = LocalClient()
