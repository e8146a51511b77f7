"""Has a slow `disconnect` handler in two namespaces. MODE is the `async_mode` of python-socketio."""

import asyncio
import os

import flotilla_socketio as socketio
from flotilla_worker.link import link_core

MODE = os.environ["MODE"]
HANDLER_SECONDS = float(os.environ["HANDLER_SECONDS"])
link_core.ENDS_WAIT = int(os.environ.get("ENDS_WAIT", link_core.ENDS_WAIT))
sio = socketio.AsyncServer(async_mode=MODE) if MODE == "asgi" else socketio.Server(async_mode=MODE)
ended: list[str] = []


def disconnect(sid: str, _reason: str) -> None:
    ended.append(sid)
    sio.sleep(HANDLER_SECONDS)


async def disconnect_with_asyncio(sid: str, _reason: str) -> None:
    ended.append(sid)
    await sio.sleep(HANDLER_SECONDS)


async def run_with_asyncio() -> None:
    await sio.start()
    await asyncio.Event().wait()


sio.on("ended", lambda _sid: ended)
for namespace in ("/", "/other"):
    sio.on("disconnect", disconnect_with_asyncio if MODE == "asgi" else disconnect, namespace)
if MODE == "asgi":
    asyncio.run(run_with_asyncio())
else:
    sio.start()
    while True:
        sio.sleep(60)
