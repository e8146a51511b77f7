"""A client with the helper of docs/guides/client-libraries.md. Reads calls and prints events, as lines of JSON."""

import asyncio
import functools
import json
import os
import sys
from typing import Any

import socketio  # type: ignore[import-untyped]
from recovering_client import RecoveringClient


def report(*event: object) -> None:
    print(json.dumps(event), flush=True)


def imitate_old_calls() -> None:
    """In python-socketio 5.11, the end of a connection has no reason, and always starts a task that reconnects."""
    handle = socketio.AsyncClient._handle_eio_disconnect

    async def handle_without_reason(client: Any) -> None:
        running, client._reconnect_task = client._reconnect_task, None
        await handle(client, "transport error")
        client._reconnect_task = client._reconnect_task or running

    socketio.AsyncClient._handle_eio_disconnect = handle_without_reason


async def main(url: str, namespace: str, transport: str, parser: str) -> None:
    client = RecoveringClient(
        serializer=parser, reconnection_delay=0.1, reconnection_delay_max=0.3, randomization_factor=0
    )
    for event in ("reload", "disconnect", "checked", "welcome", "said", "shape"):
        client.on(event, functools.partial(report, event), namespace)
    while line := await asyncio.to_thread(sys.stdin.readline):
        match json.loads(line):
            case ["login", auth]:
                await client.connect(url, auth=auth, transports=[transport])
            case ["logout"]:
                await client.disconnect()
            case [event, value]:
                await client.emit(event, value, namespace)
        report("done")


if os.environ.get("OLD_CALLS") and hasattr(socketio.AsyncClient, "reason"):
    imitate_old_calls()
asyncio.run(main(*sys.argv[1:]))
