"""The Python form of overload.cjs. `HANDLERS` is asyncio, threads or gevent."""

import os

if os.environ["HANDLERS"] == "gevent":
    import gevent.monkey

    gevent.monkey.patch_all()

if "FLOTILLA_URL" in os.environ:
    import flotilla_socketio

    flotilla_socketio.install()

import asyncio
import ctypes
import threading
import time

import socketio

PORT = int(os.environ["PORT"])
COMPUTES = os.environ["WORK"] == "computes"
# Unlike `time.sleep`, this keeps the interpreter's lock, as computing does.
usleep = ctypes.PyDLL(None).usleep


def report(stage, number):
    os.write(1, f"{stage} {number}\n".encode())


def compute(ms):
    end = time.monotonic() + ms / 1000
    while time.monotonic() < end or os.path.exists(f"{os.environ['FLOTILLA_WORKER_NAME']}.hangs"):
        usleep(5000)


def serve_asyncio():
    import uvicorn

    sio = socketio.AsyncServer(async_mode="asgi")
    database = asyncio.Lock()

    async def run(number, ms):
        report("began", number)
        if COMPUTES:
            compute(ms)
        elif ms:
            async with database:
                await asyncio.sleep(ms / 1000)
        report("ended", number)

    @sio.event
    async def connect(_sid, _environ, auth):
        await run(auth["id"], auth["ms"])

    @sio.event
    async def work(sid, number, ms, _padding):
        await run(number, ms)
        if number % 20 == 0:
            await sio.emit("progress", number, to=sid)

    uvicorn.run(socketio.ASGIApp(sio), port=PORT, log_level="warning")


def blocking_app(mode):
    sio = socketio.Server(async_mode=mode)
    # Hundreds of threads that compete for the interpreter would cost real CPU time.
    turn = threading.Lock()

    def run(number, ms):
        report("began", number)
        if ms:
            with turn:
                if COMPUTES:
                    compute(ms)
                else:
                    time.sleep(ms / 1000)
        report("ended", number)

    @sio.event
    def connect(_sid, _environ, auth):
        run(auth["id"], auth["ms"])

    @sio.event
    def work(sid, number, ms, _padding):
        run(number, ms)
        if number % 20 == 0:
            sio.emit("progress", number, to=sid)

    return socketio.WSGIApp(sio)


def serve_threads():
    from werkzeug.serving import make_server

    make_server("127.0.0.1", PORT, blocking_app("threading"), threaded=True).serve_forever()


def serve_gevent():
    from gevent.pywsgi import WSGIServer

    WSGIServer(("127.0.0.1", PORT), blocking_app("gevent"), log=None).serve_forever()


{"asyncio": serve_asyncio, "threads": serve_threads, "gevent": serve_gevent}[os.environ["HANDLERS"]]()
