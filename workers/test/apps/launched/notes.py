"""Like ../notes.js. KIND is "asgi", "threading", "gevent" or "worker"."""

import asyncio
import atexit
import json
import os
import sys
import threading
import time
from pathlib import Path

NOTES = Path(os.environ["NOTES"])
notes = json.loads(NOTES.read_text())
DRAFTS = Path(f"{NOTES}.drafts")
drafts = json.loads(DRAFTS.read_text()) if DRAFTS.exists() else []
shutdown_seconds = 1.5
saving = threading.Lock()


def write(file, values):
    partial = Path(f"{file}.{os.getpid()}")
    partial.write_text(json.dumps(values))
    partial.replace(file)


def save(note):
    with saving:
        if json.loads(NOTES.read_text()) != notes:
            print("overwrites newer notes")
        notes.append(note)
        write(NOTES, notes)
    return os.getpid()


def add_draft(_sid, draft, ms):
    global shutdown_seconds
    drafts.append(draft)
    shutdown_seconds = ms / 1000
    return drafts


def shut_down():
    time.sleep(shutdown_seconds)
    write(DRAFTS, drafts)
    save(f"end of {os.getpid()}")
    print("shutdown code")


async def asgi_page(scope, _receive, send):
    body = str(save(scope["path"][1:])).encode()
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": body})


def wsgi_page(environ, start_response):
    start_response("200 OK", [])
    return [str(save(environ["PATH_INFO"][1:])).encode()]


if os.environ["KIND"] == "worker":
    from flotilla_worker import Worker

    if os.environ.get("IMPORTS_EMITTER"):
        from flotilla_socketio import Emitter  # noqa: F401

    worker = Worker()
    worker.on("add")(lambda _socket, note: save(note))

    async def main():
        await worker.run()
        shut_down()

    asyncio.run(main())
else:
    import flotilla_socketio as socketio

    if os.environ["KIND"] == "asgi":
        sio = socketio.AsyncServer(async_mode="asgi")
        app = socketio.ASGIApp(sio, asgi_page, on_shutdown=shut_down)
    else:
        sio = socketio.Server(async_mode=os.environ["KIND"])
        app = socketio.WSGIApp(sio, wsgi_page)
        if "--preload" in sys.argv:
            # The parent must not run this too.
            os.register_at_fork(after_in_child=lambda: atexit.register(shut_down))
        else:
            atexit.register(shut_down)
    sio.on("add", lambda _sid, note: save(note))
    sio.on("draft", add_draft)
    print("loaded")
    while os.environ.get("NEVER_LISTENS"):
        time.sleep(1)
