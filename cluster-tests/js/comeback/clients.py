"""Clients of python-socketio with their default reconnection. Reads calls and prints events, as lines of JSON."""

import asyncio
import functools
import importlib
import json
import os
import sys

import aiohttp
import socketio

# The packages copy the helper's folder.
sys.dont_write_bytecode = True

NAMESPACE = os.environ["NAMESPACE"]
clients: dict[str, socketio.AsyncClient] = {}


def report(*event: object) -> None:
    print(json.dumps(event), flush=True)


async def run(tab: str, url: str, transports: list[str], uses_helper: bool, token_url: str | None = None) -> None:
    async def watch(request, send):
        try:
            return await send(request)
        except aiohttp.ClientError:
            if request.method == "GET" and "sid" in request.url.query:
                report(tab, "onBrokenPoll")
            raise

    # The import raises a limit of the library, so rounds without the helper must not have it.
    kind = importlib.import_module("recovering_client").RecoveringClient if uses_helper else socketio.AsyncClient
    client = kind(handle_sigint=False, http_session=lambda: aiohttp.ClientSession(middlewares=[watch]))
    clients[tab] = client
    # By default, each attempt waits one second for the answer to its CONNECT. A busy machine can need more each time.
    client.connect = functools.partial(client.connect, wait_timeout=4)

    async def auth():
        while token_url:
            try:
                async with aiohttp.request("GET", token_url, raise_for_status=True) as response:
                    token = await response.text()
            except aiohttp.ClientError:
                await asyncio.sleep(1)
            else:
                report(tab, "onLogin", token)
                return {"token": token}
        return {}

    def connect():
        # An answer after `wait_timeout` still calls this handler, but not `disconnect`.
        if client.eio.state == "connected":
            report(tab, "onConnect", client.get_sid(NAMESPACE))

    client.on("connect", connect, NAMESPACE)
    client.on("disconnect", lambda reason: report(tab, "onDisconnect", reason), NAMESPACE)
    client.on("connect_error", lambda *error: report(tab, "onRefusal", json.dumps(error)), NAMESPACE)
    client.on("msg", lambda message, _offset=None: report(tab, "onMessage", message), NAMESPACE)
    client.on("part", lambda part, _offset=None: report(tab, "onPart", part), NAMESPACE)
    # `retry` does not cover a first CONNECT without an answer.
    while not client.connected:
        try:
            await client.connect(url, auth=auth, transports=transports, namespaces=[NAMESPACE])
        except socketio.exceptions.ConnectionError:
            await asyncio.sleep(1)


async def make_calls() -> None:
    while line := await asyncio.to_thread(sys.stdin.readline):
        tab, socket, number, event, *args = json.loads(line)
        if clients[tab].get_sid(NAMESPACE) == socket:
            await clients[tab].emit(event, tuple(args), NAMESPACE, functools.partial(report, tab, "onAck", number))


async def main() -> None:
    await asyncio.gather(make_calls(), *(run(**client) for client in json.loads(os.environ["CLIENTS"])))


asyncio.run(main())
