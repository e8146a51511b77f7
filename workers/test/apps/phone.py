"""A client with the helper of docs/native-recovery.md. Reads calls and prints events, as lines of JSON."""

import asyncio
import functools
import json
import sys

from recovering_client import RecoveringClient


def report(*event: object) -> None:
    print(json.dumps(event), flush=True)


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


asyncio.run(main(*sys.argv[1:]))
