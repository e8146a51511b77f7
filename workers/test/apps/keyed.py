"""The application of `keyed.js`. WEB_SERVER is "fastapi", "aiohttp", "threads", "gevent", or "none"."""

import asyncio
import logging
import os
import signal
import socket

import flotilla_worker

WEB_SERVER, PATH = os.environ["WEB_SERVER"], "/live/socket.io"
COOKIES = [("set-cookie", "a=1"), ("set-cookie", "b=2")]
LOG_LEVEL = os.environ.get("LOG_LEVEL", "warning")
if LOG_LEVEL == "info":
    logging.basicConfig(level=logging.INFO)


def note(what, epoch):
    with open(os.environ["JOURNAL"], "a") as journal:
        print(what, os.getpid(), epoch, file=journal)


def pause(*_):
    os.kill(os.getpid(), signal.SIGSTOP)


def answer(query, body):
    return [f"{os.getpid()} {query} ".encode(), body]


def announce_port():
    """Called after the imports. They are slow on a busy machine, and must not count for the test's next wait."""
    print(f"port {listener.getsockname()[1]}", flush=True)


def run_worker():
    worker = flotilla_worker.Worker()
    worker.on("connection")(lambda socket: note("loaded", socket.epoch))
    worker.on("who")(lambda socket: [os.getpid(), socket.epoch])
    worker.on("pause")(pause)
    worker.on("large")(lambda _socket, size: "x" * size)

    @worker.on("disconnect")
    async def disconnect(socket, _reason):
        await asyncio.sleep(0.1)
        note("saved", socket.epoch)

    announce_port()
    asyncio.run(worker.run())


def async_server(mode):
    import flotilla_socketio

    sio = flotilla_socketio.AsyncServer(async_mode=mode)
    sio.on("connect", lambda sid, _environ: note("loaded", sio.epoch(sid)))
    sio.on("who", lambda sid: [os.getpid(), sio.epoch(sid)])
    sio.on("pause", pause)
    sio.on("large", lambda _sid, size: "x" * size)

    @sio.event
    async def disconnect(sid, _reason):
        await sio.emit("left")
        await asyncio.sleep(0.1)
        note("saved", sio.epoch(sid))

    return sio


def run_fastapi():
    import fastapi.responses
    import uvicorn

    import flotilla_socketio

    app = fastapi.FastAPI()
    app.mount("/live", flotilla_socketio.ASGIApp(async_server("asgi"), socketio_path=PATH))

    @app.api_route("/{_name}", methods=["GET", "POST"])
    async def page(request: fastapi.Request, _name: str):
        response = fastapi.responses.StreamingResponse(iter(answer(request.url.query, await request.body())), 201)
        for header in COOKIES:
            response.headers.append(*header)
        return response

    @app.websocket("/own")
    async def own(websocket: fastapi.WebSocket):
        await websocket.accept()
        await websocket.send_text(str(os.getpid()))
        await websocket.close()

    announce_port()
    uvicorn.Server(uvicorn.Config(app, log_level=LOG_LEVEL, ssl_certfile=os.environ.get("PEM"))).run([listener])


def run_aiohttp():
    from aiohttp import web

    async def page(request):
        body = b"".join(answer(request.rel_url.raw_query_string, await request.read()))
        return web.Response(status=201, headers=COOKIES, body=body)

    app = web.Application()
    async_server("aiohttp").attach(app, socketio_path=PATH)
    app.router.add_route("*", "/{name}", page)
    announce_port()
    web.run_app(app, sock=listener, print=None)


def run_flask():
    from flask import Flask, Response, request
    from werkzeug.middleware.proxy_fix import ProxyFix

    from flotilla_socketio.flask import SocketIO

    app = Flask(__name__)
    socketio = SocketIO(app, async_mode="threading" if WEB_SERVER == "threads" else "gevent", path=PATH)
    socketio.on_event("connect", lambda _auth: note("loaded", socketio.epoch(request.sid)))
    socketio.on_event("who", lambda: [os.getpid(), socketio.epoch(request.sid)])
    socketio.on_event("pause", pause)
    socketio.on_event("large", lambda size: "x" * size)

    @socketio.event
    def disconnect(_reason):
        socketio.emit("left")
        socketio.sleep(0.1)
        note("saved", socketio.epoch(request.sid))

    @app.route("/<_name>", methods=["GET", "POST"])
    def page(_name):
        return Response(iter(answer(request.query_string.decode(), request.get_data())), 201, COOKIES)

    app.wsgi_app = ProxyFix(app.wsgi_app, x_for=0)
    if WEB_SERVER == "threads":
        from werkzeug.serving import make_server

        announce_port()
        make_server("127.0.0.1", 0, app, threaded=True, fd=listener.fileno()).serve_forever()
    else:
        import gevent.pywsgi
        import gevent.socket

        announce_port()
        gevent.pywsgi.WSGIServer(gevent.socket.socket(fileno=listener.detach()), app, log=None).serve_forever()


listener = socket.create_server(("127.0.0.1", 0))
{"none": run_worker, "fastapi": run_fastapi, "aiohttp": run_aiohttp}.get(WEB_SERVER, run_flask)()
