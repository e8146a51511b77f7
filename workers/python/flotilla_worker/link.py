"""The WebSocket to one node: frames, attachments and questions."""

import asyncio
import itertools
import json
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import InvalidStatus, InvalidURI

URL_FIX = "Set FLOTILLA_URL to the gateway.address of one or more nodes, such as ws://10.0.0.1:6001"
KEY_FIX = "Set FLOTILLA_KEY to one of the gateway.keys of the nodes"
# Room in a message for its brackets.
ENVELOPE_BYTES = 32


class ConfigurationError(Exception):
    """The address or the key is wrong, so another attempt cannot help."""


async def dial(url: str, key: str) -> ClientConnection:
    headers = {"Authorization": f"Bearer {key}".strip()}
    try:
        return await connect(
            f"{url}/v1/workers", additional_headers=headers, compression=None, max_size=None, proxy=None
        )
    except InvalidURI:
        raise ConfigurationError(f"The address of a node is missing or invalid. {URL_FIX}") from None
    except InvalidStatus as error:
        if error.response.status_code == 401:
            raise ConfigurationError(f"The node at {url} refused the key. {KEY_FIX}") from None
        if error.response.status_code in (200, 400, 404):
            raise ConfigurationError(f"{url} takes no workers. {URL_FIX}") from None
        raise


def restore_attachments(args: list[Any], attachments: list[Any]) -> None:
    containers: list[Any] = [args]
    for container in containers:
        for key, item in container.items() if isinstance(container, dict) else enumerate(container):
            if (
                isinstance(item, dict)
                and item.get("_placeholder") is True
                and item.get("num") in range(len(attachments))
            ):
                container[key] = attachments[int(item["num"])]
            elif isinstance(item, dict | list):
                containers.append(item)


def to_json(value: object, default: Callable[[object], object] | None = None) -> str:
    return json.dumps(value, separators=(",", ":"), allow_nan=False, default=default)


def parse_integer(text: str) -> float:
    """`int` refuses very long numbers, and a client must not be able to end the link with one."""
    return int(text) if len(text) < 600 else float(text)


class Link:
    def __init__(self, websocket: ClientConnection) -> None:
        self.websocket = websocket
        self.max_bytes = 2**20
        self.questions: dict[int, asyncio.Future[list[Any]]] = {}
        self.asks = itertools.count(1)
        self._pending: list[tuple[str, list[bytes]]] = []
        self._handled = 0
        self._has_work = asyncio.Event()
        # Held while a message is handled, so that its effects are not sent without its `done`.
        self._turn = asyncio.Lock()

    def send(self, *frame: object) -> None:
        self._queue(to_json(frame), [])

    def send_args(self, head: Sequence[object], args: Sequence[object], tail: Sequence[object]) -> None:
        """Sends the frame `[*head, args, k, *tail]`, with the bytes in `args` as attachments."""
        attachments: list[bytes] = []

        def detach(value: object) -> object:
            if not isinstance(value, bytes | bytearray | memoryview):
                raise TypeError(f"{type(value).__name__} is neither JSON nor bytes")
            attachments.append(bytes(value))
            return {"_placeholder": True, "num": len(attachments) - 1}

        start = to_json([*head, args], detach)
        self._queue(f"{start[:-1]},{to_json([len(attachments), *tail])[1:]}", attachments)

    def _queue(self, text: str, attachments: list[bytes]) -> None:
        if len(text) + sum(map(len, attachments)) + ENVELOPE_BYTES >= self.max_bytes:
            raise ValueError("The packet is too large. Raise gateway.max_message_bytes on the nodes")
        self._pending.append((text, attachments))
        self._has_work.set()

    async def frames(self) -> AsyncIterator[list[Any]]:
        """Yields the node's frames. A frame is done when the caller asks for the next one."""
        while True:
            count, *frames = json.loads(await self.websocket.recv(), parse_int=parse_integer)
            attachments = iter([await self.websocket.recv() for _ in range(count)])
            async with self._turn:
                for frame in frames:
                    if frame[0] in ("event", "answer") and frame[3]:
                        restore_attachments(frame[2], list(itertools.islice(attachments, frame[3])))
                    yield frame
                # Lets each new handler run up to its first wait.
                await asyncio.sleep(0)
                self._handled += len(frames)
                self._has_work.set()

    async def keep_writing(self, save_data: Callable[[], None]) -> None:
        while await self._has_work.wait():
            await self.flush(save_data)

    async def flush(self, save_data: Callable[[], None]) -> None:
        """Sends effects, `data` and `done` as one message, unless they exceed the node's limit."""
        async with self._turn:
            save_data()
            if self._handled:
                self.send("done", self._handled)
            pending, self._pending, self._handled = self._pending, [], 0
            self._has_work.clear()
            start, size = 0, ENVELOPE_BYTES
            for index, (text, attachments) in enumerate(pending):
                frame_size = len(text) + 1 + sum(map(len, attachments))
                if size + frame_size > self.max_bytes:
                    await self._write(pending[start:index])
                    start, size = index, ENVELOPE_BYTES
                size += frame_size
            if pending:
                await self._write(pending[start:])

    async def _write(self, frames: list[tuple[str, list[bytes]]]) -> None:
        attachments = [attachment for _, attachments in frames for attachment in attachments]
        await self.websocket.send(f"[{len(attachments)},{','.join(text for text, _ in frames)}]")
        for attachment in attachments:
            await self.websocket.send(attachment)
