"""Passes a client's handshake through the WSGI application that the web server serves."""

import os
import sys
from collections.abc import Callable, Iterable
from typing import Any

from flotilla_worker import ConfigurationError

from . import process, wrappers
from .environ import Environ
from .fronts import IS_LOCAL
from .middleware import NO_COOKIES, PathReplay, Replay
from .settings import SKIP_ADVICE

# The key of a replayed `environ` for a list. `handle_request` adds its `environ` to that list, and serves nobody.
ARRIVALS = "flotilla.arrivals"
BEHIND_ASGI = (
    "The ASGI application %s has middleware around a WSGI application with Socket.IO. That middleware cannot check "
    f"clients of the cluster. Check them in WSGI middleware or in `connect`. {SKIP_ADVICE}"
)


class WSGIReplay(PathReplay):
    def __init__(self, app: Any, server: Any) -> None:
        super().__init__(server.bridge, wrappers.path_of(app, server))
        self._app = app

    async def run(self, environ: Environ, path: str) -> int | None:
        arrived: list[Environ] = []
        statuses: list[int] = []
        target = f"{path}?{environ['QUERY_STRING']}"
        request = environ | {"PATH_INFO": path, "RAW_URI": target, "REQUEST_URI": target}
        # gunicorn does the same. Otherwise, a redirect to HTTPS would refuse all clients behind a balancer.
        if environ.get("HTTP_X_FORWARDED_PROTO") == "https":
            request["wsgi.url_scheme"] = "https"

        def start_response(status: str, headers: list[tuple[str, str]], exc_info: object = None) -> object:
            statuses.append(int(status[:3]))
            if arrived and any(name.lower() == "set-cookie" for name, _ in headers):
                self.bridge.warn_once("cookies", NO_COOKIES)
            return lambda _data: None

        body = self._app(request | {ARRIVALS: arrived, IS_LOCAL: True}, start_response)
        try:
            # Middleware that is a generator has not run yet.
            next((part for part in body if statuses), None)
        finally:
            if hasattr(body, "close"):
                body.close()
        status = statuses[-1] if statuses else 500
        if not arrived or status >= 300:
            return status
        # Middleware can also remove a header that a client must not set.
        for key in request.keys() - arrived[0].keys():
            environ.pop(key, None)
        environ.update(arrived[0])
        del environ[ARRIVALS]
        return None


def answer_wsgi_replay(environ: Environ, start_response: Callable[..., object]) -> Iterable[bytes]:
    environ[ARRIVALS].append(dict(environ))
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [b""]


def wsgi_replay(server: Any, served: Iterable[object]) -> Replay | None:
    """`served` has the applications of the web servers that show them."""
    wsgi_apps = (app for app in served if not wrappers.has_interface(app, wrappers.ASGI))
    app = next((app for app in wsgi_apps if wrappers.serves(app, server)), None)
    if app is None:
        check_asgi_middleware(server)
        app = wrappers.outermost_of(candidates(server), server)
    return None if app is None else WSGIReplay(app, server)


def candidates(server: Any) -> list[tuple[str, Any]]:
    apps = wrappers.global_apps(server, wrappers.WSGI)
    if named := [(name, app) for name, app in apps if name.partition(":")[2] == name_in_uwsgi()]:
        return named
    flask_app = server.bridge.registry.extra_environ.get("flask.app")
    return [("Flask's app", flask_app), *apps] if wrappers.serves(flask_app, server) else apps


def name_in_uwsgi() -> str | None:
    """The variable that uWSGI serves."""
    options = getattr(sys.modules.get("uwsgi"), "opt", None)
    if options is None:
        return None
    module, name = (
        os.fsdecode(it) if isinstance(it := options.get(key), bytes) else "" for key in ("module", "callable")
    )
    return module.partition(":")[2] or name or "application"


def check_asgi_middleware(server: Any) -> None:
    """An adapter such as `WsgiToAsgi` checks nothing, and neither does Starlette without middleware."""
    for name, app in wrappers.global_apps(server, wrappers.ASGI):
        is_adapter = any("wsgi" in base.__module__ for base in type(app).__mro__)
        if not is_adapter and getattr(app, "user_middleware", not hasattr(app, "routes")):
            process.fail(ConfigurationError(BEHIND_ASGI % name))
