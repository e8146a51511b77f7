"""Clients of python-socketio with their default reconnection. Prints what happens to them, as one JSON array a line."""

import asyncio
import functools
import json
import os

import aiohttp
import socketio


async def run(user, team, transports, token_url=None):
    def report(*event):
        print(json.dumps([user, *event]), flush=True)

    async def watch(request, send):
        try:
            return await send(request)
        except aiohttp.ClientError as error:
            if request.method == "GET" and "sid" in request.url.query:
                report("brokenPoll", repr(error))
            raise

    client = socketio.AsyncClient(handle_sigint=False, http_session=lambda: aiohttp.ClientSession(middlewares=[watch]))
    # By default, each attempt waits one second for the answer to its CONNECT. A busy machine can need more each time.
    client.connect = functools.partial(client.connect, wait_timeout=4)

    async def auth():
        if token_url is None:
            return {"user": user, "team": team}
        while True:
            try:
                async with aiohttp.request("GET", token_url, raise_for_status=True) as response:
                    return {"token": await response.text()}
            except aiohttp.ClientError:
                await asyncio.sleep(1)

    def connect():
        # An answer after `wait_timeout` still calls this handler, but not `disconnect`.
        if client.eio.state == "connected":
            report("connect", client.get_sid())

    client.on("connect", connect)
    client.on("disconnect", lambda reason: report("disconnect", reason))
    client.on("connect_error", lambda *error: report("refusal", json.dumps(error)))
    client.on("note", lambda note, _offset=None: report("note", note["id"]))
    report("log", "started")
    # `retry` does not cover a first CONNECT without an answer.
    while not client.connected:
        try:
            await client.connect(os.environ["URL"], auth=auth, transports=transports)
        except socketio.exceptions.ConnectionError:
            await asyncio.sleep(1)
    # In an application, the program would end with `client.wait()`.
    await asyncio.Event().wait()


async def main():
    await asyncio.gather(*(run(**client) for client in json.loads(os.environ["CLIENTS"])))


asyncio.run(main())
