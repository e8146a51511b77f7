"""Like ../notes.js. KIND is "asgi", "wsgi" or "worker"."""

import asyncio
import atexit
import json
import os
import time
from pathlib import Path

NOTES = Path(os.environ["NOTES"])
notes = json.loads(NOTES.read_text())
print("loaded")


def save(note):
    notes.append(note)
    partial = NOTES.with_suffix(f".{os.getpid()}")
    partial.write_text(json.dumps(notes))
    partial.replace(NOTES)
    return os.getpid()


def shut_down():
    time.sleep(1.5)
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
        sio = socketio.Server(async_mode="threading")
        app = socketio.WSGIApp(sio, wsgi_page)
        # With --preload, the parent would run this too.
        os.register_at_fork(after_in_child=lambda: atexit.register(shut_down))
    sio.on("add", lambda _sid, note: save(note))
