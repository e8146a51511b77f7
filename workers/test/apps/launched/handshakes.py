"""An application that knows nothing of Flotilla, with HTTP middleware in the framework that KIND names.

The middleware adds headers, and refuses spent tickets. The query `login` makes it refuse, fail, block or wait.
The event `configure` assigns options to the engine, and turns the middleware's CORS on or off.
LOW_LIMITS shortens the deadline of a worker's handshakes, and lowers their limit.
"""

import os

KIND = os.environ["KIND"]
if KIND in ("gevent", "eventlet"):
    if KIND == "gevent":
        from gevent.monkey import patch_all
    else:
        from eventlet import monkey_patch as patch_all
    patch_all()

import asyncio  # noqa: E402
import json  # noqa: E402
import socket  # noqa: E402
import time  # noqa: E402
from urllib.parse import parse_qs  # noqa: E402

import socketio  # noqa: E402

if "LOW_LIMITS" in os.environ:
    from flotilla_socketio.handshakes import running_handshakes

    running_handshakes.RESPONSE_TIMEOUT, running_handshakes.MAX_THREADS = 2, 2

OPTIONS = json.loads(os.environ.get("OPTIONS", "{}"))
FRIEND = "https://friend.example"
REFUSAL = "log in first"
CHALLENGE = {"WWW-Authenticate": "Ticket"}
spent_tickets = set()
state = {"has_cors": False}


def user_of(query_string):
    """Returns `None` for a refusal."""
    query = {name: values[0] for name, values in parse_qs(query_string).items()}
    if "sid" in query:
        return "known"
    if query.get("login") == "slow":
        print("the login blocks", flush=True)
        time.sleep(600)
    if query.get("login") == "crash":
        raise RuntimeError("the login has crashed")
    if query.get("login") in ("wrong", "preflight") or query.get("ticket") in spent_tickets:
        return None
    if "ticket" in query:
        spent_tickets.add(query["ticket"])
    return query.get("ticket", "guest")


async def wait_for_store(query_string):
    if "login=waits" in query_string:
        try:
            await asyncio.Event().wait()
        finally:
            print("the login is cancelled", flush=True)


def added_headers(origin=None):
    headers = {"X-Frame-Options": "DENY", "Set-Cookie": "seen=1; Path=/"}
    if state["has_cors"] and origin == FRIEND:
        headers |= {"Access-Control-Allow-Origin": origin, "Vary": "Origin"}
    return headers


def add_handlers(sio, find_user):
    def configure(_sid, options, has_cors):
        if options.get("cors_allowed_origins") == "function":
            options["cors_allowed_origins"] = lambda origin: origin == FRIEND
        vars(sio.eio).update(options)
        state["has_cors"] = has_cors

    sio.on("configure", configure)
    sio.on("size", lambda _sid, text: len(text))
    sio.on("scheme", lambda sid: sio.get_environ(sid)["asgi.scope"]["scheme"])
    for namespace in ("/", "/other"):
        sio.on("who", lambda sid, namespace=namespace: find_user(sio.get_environ(sid, namespace)), namespace)
    return sio


def async_server(async_mode, find_user):
    return add_handlers(socketio.AsyncServer(async_mode=async_mode, **OPTIONS), find_user)


def flask_app(async_mode, find_user):
    import flask
    from flask_socketio import SocketIO

    app = flask.Flask(__name__)
    extension = SocketIO(app, async_mode=async_mode, **OPTIONS)
    add_handlers(extension.server, find_user)
    return app, extension


def serve_fastapi(inner):
    import fastapi
    import uvicorn
    from fastapi.middleware.cors import CORSMiddleware
    from fastapi.responses import PlainTextResponse

    def cors(app):
        with_cors = CORSMiddleware(app, [FRIEND], allow_methods=["*"], allow_headers=["*"], allow_credentials=True)
        return lambda *request: (with_cors if state["has_cors"] else app)(*request)

    def login(app):
        async def check(scope, receive, send):
            async def send_with_headers(message):
                if message["type"] in ("http.response.start", "websocket.accept"):
                    added = [(name.encode(), value.encode()) for name, value in added_headers().items()]
                    message = message | {"headers": [*message.get("headers", ()), *added]}
                await send(message)

            if scope["type"] == "lifespan":
                return await app(scope, receive, send)
            await wait_for_store(scope["query_string"].decode())
            if user := user_of(scope["query_string"].decode()):
                headers = [*scope["headers"], (b"x-user", user.encode())]
                return await app(scope | {"user": user, "headers": headers}, receive, send_with_headers)
            await PlainTextResponse(REFUSAL, 401, CHALLENGE)(scope, receive, send)

        return check

    app = fastapi.FastAPI()
    app.add_middleware(login)
    app.add_middleware(cors)
    app.mount("/", inner)
    uvicorn.run(app, port=0, log_level="warning")


def serve_aiohttp():
    from aiohttp import web

    user_key = web.RequestKey("user", str)

    @web.middleware
    async def login(request, handler):
        request[user_key] = user_of(request.query_string)
        if not request[user_key]:
            raise web.HTTPUnauthorized(text=REFUSAL, headers=CHALLENGE)
        return await handler(request)

    async def add_headers(request, response):
        response.headers.extend(added_headers(request.headers.get("origin")))

    app = web.Application(middlewares=[login])
    app.on_response_prepare.append(add_headers)
    async_server("aiohttp", lambda environ: environ["aiohttp.request"][user_key]).attach(app)
    web.run_app(app, host="127.0.0.1", port=0, print=None)


def serve_sanic():
    import sanic

    app = sanic.Sanic("app")
    async_server("sanic", lambda environ: environ["sanic.request"].ctx.user).attach(app)

    @app.on_request
    def login(request):
        request.ctx.user = user_of(request.query_string)
        return None if request.ctx.user else sanic.text(REFUSAL, 401, CHALLENGE)

    @app.on_response
    def add_headers(request, response):
        response.headers.extend(added_headers(request.headers.get("origin")))

    app.run(sock=socket.create_server(("127.0.0.1", 0)), single_process=True, motd=False)


async def serve_tornado():
    import tornado.web

    sio = async_server("tornado", lambda environ: environ["tornado.handler"].current_user)

    class Handler(socketio.get_tornado_handler(sio)):
        async def prepare(self):
            await wait_for_store(self.request.query)
            for name, value in added_headers(self.request.headers.get("Origin")).items():
                self.set_header(name, value)
            self.current_user = user_of(self.request.query)
            if not self.current_user:
                self.set_status(401)
                self.finish(REFUSAL)

    tornado.web.Application([(r"/socket.io/", Handler)]).listen(0, "127.0.0.1")
    await asyncio.Event().wait()


def serve_flask():
    app, extension = flask_app(KIND, lambda environ: environ["REMOTE_USER"])
    inner = app.wsgi_app

    def login(environ, start_response):
        def start_with_headers(status, headers, *exc_info):
            added = added_headers(environ.get("HTTP_ORIGIN")).items()
            return start_response(status, [*headers, *added], *exc_info)

        if "login=busy" in environ["QUERY_STRING"]:
            start_response("429 Too Many Requests", [])
            return []
        if environ["REQUEST_METHOD"] == "OPTIONS" and "login=preflight" in environ["QUERY_STRING"]:
            return inner(environ, start_response)
        if user := user_of(environ["QUERY_STRING"]):
            return inner(environ | {"REMOTE_USER": user}, start_with_headers)
        start_response("401 Unauthorized", [("Content-Type", "text/plain"), *CHALLENGE.items()])
        return [REFUSAL.encode()]

    app.wsgi_app = login
    extension.run(app, port=0, **({"allow_unsafe_werkzeug": True} if KIND == "threading" else {}))


if KIND == "fastapi":
    serve_fastapi(socketio.ASGIApp(async_server("asgi", lambda environ: environ["asgi.scope"]["user"])))
elif KIND == "flask in fastapi":
    from starlette.middleware.wsgi import WSGIMiddleware

    serve_fastapi(WSGIMiddleware(flask_app("threading", lambda environ: environ["HTTP_X_USER"])[0]))
elif KIND == "aiohttp":
    serve_aiohttp()
elif KIND == "sanic":
    serve_sanic()
elif KIND == "tornado":
    asyncio.run(serve_tornado())
else:
    serve_flask()
