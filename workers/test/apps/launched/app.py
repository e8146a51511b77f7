"""An application that knows nothing of Flotilla, for each launcher. KIND says how it meets its web server.

The handler of "save" ends when the file that it names exists. It fails if the application has shut down by then.
"""

import os

KIND = os.environ["KIND"]
if KIND == "gevent":
    from gevent import monkey

    monkey.patch_all()
elif KIND == "eventlet":
    import eventlet

    eventlet.monkey_patch()

import asyncio  # noqa: E402
import contextlib  # noqa: E402
import multiprocessing  # noqa: E402
import time  # noqa: E402

import socketio  # noqa: E402

database = {"is_open": KIND not in ("mounted", "aiohttp", "sanic")}


def fork(*_: object) -> None:
    """Starts a child that ends at once, and one that outlives its parent. The sleeps let inherited greenlets run."""

    def stay() -> None:
        time.sleep(0.2)
        print("the child runs", flush=True)
        time.sleep(600)

    for target in (int, stay):
        multiprocessing.get_context("fork").Process(target=target, name="forked").start()


def note_disconnect(*_: object) -> None:
    if multiprocessing.current_process().name == "forked":
        print("a child has run disconnect", flush=True)


def async_server(async_mode):
    sio = socketio.AsyncServer(async_mode=async_mode)
    sio.on("connect", lambda *_: database["is_open"])
    sio.on("fork", fork)
    sio.on("who", lambda sid: [os.getpid(), sio.get_environ(sid).get("asgi.scope", {}).get("user")])

    @sio.event
    async def save(sid, file):
        await sio.emit("started", to=sid)
        while not os.path.exists(file):  # noqa: ASYNC110, ASYNC240
            await asyncio.sleep(0.01)
        return database["is_open"]

    return sio


async def open_database(*_):
    # A web server that inherits its socket holds it during this wait.
    await asyncio.sleep(0.2)
    database["is_open"] = True


async def close_database(*_):
    database["is_open"] = False


if KIND == "mounted":
    from starlette.applications import Starlette
    from starlette.routing import Mount

    @contextlib.asynccontextmanager
    async def lifespan(_app):
        await open_database()
        yield
        await close_database()

    def log_in(inner):
        async def middleware(scope, receive, send):
            await inner(scope | {"user": "ann"}, receive, send)

        return middleware

    routes = [Mount("/socket.io", socketio.ASGIApp(async_server("asgi"), socketio_path=""))]
    app = log_in(Starlette(routes=routes, lifespan=lifespan))
elif KIND == "no lifespan":

    async def like_django(scope, _receive, _send):
        raise ValueError(f"cannot handle {scope['type']}")

    app = socketio.ASGIApp(async_server("asgi"), like_django)
elif KIND == "aiohttp":
    from aiohttp import web

    app = web.Application()
    app.on_startup.append(open_database)
    app.on_shutdown.append(close_database)
    async_server("aiohttp").attach(app)
    web.run_app(app, host="127.0.0.1", port=0)
elif KIND == "sanic":
    import socket

    from sanic import Sanic

    app = Sanic("app")
    app.before_server_start(open_database)
    app.before_server_stop(close_database)
    async_server("sanic").attach(app)
    if __name__ == "__main__":
        # Sanic's supervisor can crash if a signal comes while it reads the states of its children.
        app.run(sock=socket.create_server(("127.0.0.1", 0)), single_process=True)
elif KIND == "tornado":
    import tornado.web

    async def main():
        handler = socketio.get_tornado_handler(async_server("tornado"))
        tornado.web.Application([("/socket.io/", handler)]).listen(0, "127.0.0.1")
        await asyncio.Event().wait()

    asyncio.run(main())
else:
    from flask import Flask
    from flask_socketio import SocketIO, emit

    app = Flask(__name__)
    sio = SocketIO(app, async_mode=os.environ.get("ASYNC_MODE", KIND))
    sio.on_event("fork", fork)
    sio.on_event("disconnect", note_disconnect)
    sio.on_event("who", lambda: [os.getpid(), None])

    @sio.event
    def save(file):
        emit("started")
        while not os.path.exists(file):
            sio.sleep(0.01)
        return True

    if __name__ == "__main__":
        options = {"allow_unsafe_werkzeug": True} if KIND == "threading" else {}
        sio.run(app, port=int(os.environ["PORT"]), use_reloader="RELOAD" in os.environ, **options)
