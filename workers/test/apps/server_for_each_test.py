"""Starts and stops a web server for each line of its input, as the fixture of a test suite does.

KIND is "asgi", "mounted" or "wsgi". With FACTORY, each round has a new application.
"""

import asyncio
import os
import sys
import threading

import uvicorn
from starlette.applications import Starlette
from starlette.routing import Mount
from werkzeug.serving import make_server

import flotilla_socketio as socketio

KIND = os.environ["KIND"]


def create(name):
    sio = socketio.Server(async_mode="threading") if KIND == "wsgi" else socketio.AsyncServer(async_mode="asgi")
    sio.on("name", lambda _sid: name)
    if KIND == "wsgi":
        return socketio.WSGIApp(sio)
    app = socketio.ASGIApp(sio)
    return Starlette(routes=[Mount("/", app)]) if KIND == "mounted" else app


async def serve_asgi(app):
    web = uvicorn.Server(uvicorn.Config(app, port=0, log_level="warning"))
    serving = asyncio.create_task(web.serve())
    await asyncio.to_thread(sys.stdin.readline)
    web.should_exit = True
    await serving


def serve_wsgi(app):
    web = make_server("127.0.0.1", 0, app, threaded=True)
    serving = threading.Thread(target=web.serve_forever)
    serving.start()
    sys.stdin.readline()
    web.shutdown()
    serving.join()
    if not os.environ["FACTORY"]:
        app.engineio_app.shutdown()


shared = None if os.environ["FACTORY"] else create("shared")
for number in range(3):
    app = shared or create(number)
    serve_wsgi(app) if KIND == "wsgi" else asyncio.run(serve_asgi(app))
    print("ended", number, flush=True)
