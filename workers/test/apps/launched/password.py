"""An application that knows nothing of Flotilla, and asks for a password in HTTP middleware. KIND says how."""

import os

KIND = os.environ["KIND"]
if KIND in ("gevent", "eventlet"):
    if KIND == "gevent":
        from gevent.monkey import patch_all
    else:
        from eventlet import monkey_patch as patch_all
    patch_all()

import asyncio  # noqa: E402
import socket  # noqa: E402

import socketio  # noqa: E402


class Password:
    def __init__(self, inner):
        self.inner = inner

    def __call__(self, environ, start_response):
        if environ.pop("HTTP_X_PASSWORD", None) == "rope":
            yield from self.inner(environ | {"REMOTE_USER": "ann"}, start_response)
        else:
            start_response(os.environ.get("REFUSAL", "401 Unauthorized"), [])


def user_of(environ):
    return environ["REMOTE_USER"] + environ.get("HTTP_X_PASSWORD", "")


def async_server(async_mode, find_user):
    sio = socketio.AsyncServer(async_mode=async_mode)
    sio.on("who", lambda sid: find_user(sio.get_environ(sid)))
    return sio


if KIND == "sanic":
    from sanic import Sanic, exceptions

    app = Sanic("app")
    async_server("sanic", lambda environ: environ["sanic.request"].ctx.user).attach(app, "live")

    @app.on_request
    def check(request):
        if request.headers.get("x-password") != "rope":
            raise exceptions.Unauthorized
        request.ctx.user = "ann"

    app.run(sock=socket.create_server(("127.0.0.1", 0)), single_process=True)
elif KIND.startswith("tornado"):
    import tornado.web

    async def main():
        sio = async_server("tornado", lambda environ: environ["tornado.handler"].current_user)

        class Handler(socketio.get_tornado_handler(sio)):
            def prepare(self):
                if self.request.headers.get("X-Password") != "rope":
                    raise tornado.web.HTTPError(401)
                self.current_user = "ann"

        if KIND == "tornado with open":
            Handler.open = lambda self: self.close()
        app = tornado.web.Application([] if "host" in KIND else [(r"/live/", Handler)])
        if "host" in KIND:
            app.add_handlers(r"(www\.)?chat\.example", [(r"/live/", Handler)])
        if KIND == "tornado with two hosts":
            app.add_handlers("internal.example", [(r"/live/", socketio.get_tornado_handler(sio))])
        app.listen(0, "127.0.0.1", xheaders=True)
        await asyncio.Event().wait()

    asyncio.run(main())
elif KIND == "asgi":
    inner = socketio.ASGIApp(async_server("asgi", lambda environ: environ["asgi.scope"]["user"]), socketio_path="live")

    async def app(scope, receive, send):
        if (b"x-password", b"rope") in scope["headers"]:
            return await inner(scope | {"user": "ann"}, receive, send)
        if scope["type"] == "websocket":
            return await send({"type": "websocket.close"})
        await send({"type": "http.response.start", "status": 401, "headers": []})
        await send({"type": "http.response.body"})
elif KIND == "mounted":
    from werkzeug.exceptions import NotFound
    from werkzeug.middleware.dispatcher import DispatcherMiddleware

    sio = socketio.Server(async_mode="threading")
    sio.on("who", lambda sid: user_of(sio.get_environ(sid)))
    mounts = {"/live": socketio.WSGIApp(sio, socketio_path="")}
    app, unused = Password(DispatcherMiddleware(NotFound(), mounts)), Password(mounts["/live"])
    if __name__ == "__main__":
        sio.start()
        sio.sleep(600)
else:
    import flask
    from flask_socketio import SocketIO

    app = flask.Flask(__name__)
    extension = SocketIO(app, async_mode=KIND, path="live")
    extension.on_event("who", lambda: user_of(flask.request.environ))
    app.wsgi_app = Password(app.wsgi_app)
    if __name__ == "__main__":
        extension.run(app, port=0, **({"allow_unsafe_werkzeug": True} if KIND == "threading" else {}))
