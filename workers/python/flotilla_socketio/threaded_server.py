"""`socketio.Server` with its clients on a cluster: for threads, gevent and eventlet."""

import atexit
import contextvars
import os
import threading
import time
from collections.abc import Callable
from typing import Any
from weakref import WeakValueDictionary

from socketio import middleware, server  # type: ignore[import-untyped]

from flotilla_worker import ConfigurationError
from flotilla_worker.data.session import Filter
from flotilla_worker.link.payload import target_rooms
from flotilla_worker.settings import NODE_WAIT

from .base_server import BaseServer, prepare
from .calls.bridge import Bridge
from .calls.presence import BlockingPresence
from .data.sessions import Session
from .handshakes import fronts
from .handshakes.environ import Environ
from .handshakes.proxy import LINK_WAIT, BlockingProxy
from .handshakes.wsgi_replay import answer_copy, copy_in, wsgi_replay
from .link.blocking_link import BlockingUplink, park_in_child
from .options import parameters
from .process import outermost, process, two_servers, web_servers, wrappers
from .process.client_connections import kept_from_children
from .process.launch import launch
from .process.signals import Service, hold
from .settings import has_cluster, role
from .sockets.threads import Threads, run_blocking

# Seconds for which an emit lets the other greenlets run.
EMIT_PAUSE = 0.01
CALLED_START = "it has called start()"
# A request of Flask's test client must not make its process a worker.
is_test_request = contextvars.ContextVar("flotilla_is_test_request", default=False)
wsgi_apps: WeakValueDictionary[int, Any] = WeakValueDictionary()


class Server(BaseServer, BlockingPresence, server.Server):  # type: ignore[misc]
    def __init__(self, client_manager: Any = None, logger: Any = False, *args: Any, **options: Any) -> None:
        options.update(zip(parameters(server.Server)[2:], args, strict=False), client_manager=client_manager)
        super().__init__(logger=logger, **prepare(options))
        # A signal handler can call `start` while its thread is in there.
        self._starting = threading.RLock()
        # The applications of the web server, once that is known.
        self._served_apps: list[object] = []
        if not self._open_emitter(client_manager) and has_cluster():
            threads = Threads(self.eio)
            self._proxy = BlockingProxy(self.eio)
            self._uplink = BlockingUplink(self.eio, threads, self._join_cluster(threads, options).link)

    @property
    def _is_serving(self) -> bool:
        return self.bridge is not None and self.bridge.is_serving

    def start(self) -> None:
        """Begins to take clients, without waiting for a node. A process that accepts connections calls it by itself."""
        self._start(CALLED_START, may_restart=True)

    def _start(self, reason: str = "its application has received a request", may_restart: bool = False) -> None:
        """A request does not restart the server, because requests still arrive while the web server shuts down."""
        if not self.bridge or self.bridge.is_serving or is_test_request.get() or role() == "job":
            return
        with self._starting:
            if self.bridge.is_serving or (self.bridge.is_started and not may_restart):
                return
            process.check_alone(self)
            # A program that has chosen its server with `start` may never serve another server's application.
            apps = [app for app in list(wsgi_apps.values()) if reason != CALLED_START or app.engineio_app is self]
            two_servers.check_wsgi_apps(self, apps)
            self._inspect_apps()
            self._uplink.is_stopping = self._uplink.is_exiting = False
            self.bridge.note_start()
        atexit.unregister(self.shutdown)
        atexit.register(self.shutdown)
        service = Service(
            self._exit,
            lambda: self._is_serving and self.has_run,
            lambda: self._uplink.submitted_jobs,
            self.bridge.nodes.takeover.exit_if_old,
        )
        hold(service)
        self.eio.start_background_task(self._serve, self.bridge, reason)

    def _start_beside_web_server(self, reason: str, apps: list[object]) -> None:
        self._served_apps = apps
        if self._is_serving:
            two_servers.check_wsgi_apps(self, list(wsgi_apps.values()))
            self._inspect_apps()
        self._start(reason, may_restart=True)

    def _inspect_apps(self) -> None:
        assert self.bridge
        served = self._served_apps or web_servers.served_apps()
        outer = [*outermost.uvicorn_apps(), *served]
        self.bridge.settings_check.paths = wrappers.served_paths(self, outer, wrappers.WSGI)
        if not self.bridge.skips_middleware:
            self.bridge.replay = wsgi_replay(self, served)

    def _exit(self) -> None:
        self._uplink.is_exiting = True
        self._stop()

    def _stop(self) -> None:
        self._uplink.is_stopping = True

    def _serve(self, bridge: Bridge, reason: str) -> None:
        self.has_run = True
        process.announce(reason)
        try:
            bridge.prepare_link()
            self._uplink.serve(bridge.nodes)
        except ConfigurationError as error:
            process.fail(error)
        finally:
            self._proxy.close()
            bridge.note_stop()
            launch.note_stop()

    def shutdown(self) -> None:
        """Hands the clients over to other workers."""
        if self._is_serving:
            self._stop()
            service = Service(self._stop, lambda: self._is_serving, lambda: self._uplink.submitted_jobs)
            service.wait_for_handover(self.sleep)
        if self.bridge and self.bridge.is_heard and (link := self._uplink.threads.link):
            self._wait_until(lambda: not link.has_unsent, NODE_WAIT)
        super().shutdown()

    def _wait_until(self, condition: Callable[[], object], seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while not condition() and time.monotonic() < deadline:
            self.sleep(0.005)

    def _handle_eio_connect(self, eio_sid: str, environ: Environ) -> Any:
        """Beside a cluster, only the test client of Flask-SocketIO calls this."""
        self._leave_cluster()
        return super()._handle_eio_connect(eio_sid, environ)

    def handle_request(self, environ: Environ, start_response: Callable[..., object]) -> Any:
        if not (bridge := self.bridge):
            return super().handle_request(environ, start_response)
        if not is_test_request.get():
            two_servers.check_use(self)
        if copy := copy_in(environ):
            return answer_copy(copy, environ, start_response)
        self._start()
        pid = os.getpid()
        try:
            with kept_from_children(environ):
                self._wait_until(lambda: bridge.client_port or not self._is_serving, LINK_WAIT)
                return self._proxy.serve(bridge, environ, start_response)
        finally:
            # The child's web server would log that it cannot respond to the parent's client.
            park_in_child(self.eio, pid)

    def emit(
        self,
        event: str,
        data: Any = None,
        to: Any = None,
        room: Any = None,
        skip_sid: Any = None,
        namespace: str | None = None,
        callback: Callable[..., object] | None = None,
        ignore_queue: bool = False,
        *,
        session: Filter | None = None,
        direct: bool = False,
    ) -> None:
        """With `session`, a client's session must also have each of these keys with an equal value.

        With `direct`, the packet skips the log. It arrives sooner, but recovery does not replay it.
        """
        rooms = target_rooms(to, room)
        if kept := self._kept_for_emit(rooms, session, ignore_queue):
            run_blocking(kept.emit(event, data, namespace or "/", rooms, skip_sid, callback, direct))
            self._pace(kept.bridge)
        elif (emitter := self._pushing(is_local=ignore_queue and session is None)) and run_blocking(
            self._try_push(emitter.emit, event, data, namespace, rooms, skip_sid, callback, session=session)
        ):
            return
        elif bridge := self.bridge:
            bridge.emit(event, data, namespace or "/", rooms, skip_sid, callback, ignore_queue, session, direct)
            self._pace(bridge)
        elif session is None:
            super().emit(event, data, to, room, skip_sid, namespace, callback, ignore_queue)
        elif sids := self._own_sockets(namespace, rooms, skip_sid, session):
            super().emit(event, data, to=sids, namespace=namespace, callback=callback)

    def _pace(self, bridge: Bridge) -> None:
        if self.async_mode != "threading" and bridge.is_linked and self._uplink.note_emit():
            self.sleep(EMIT_PAUSE)
        self._wait_until(lambda: not bridge.is_full, float("inf"))

    def drain(self, sid: str, namespace: str | None = None, *, timeout: float | None = None) -> bool:
        """Waits until the node has written the earlier emits to the client, and nothing else waits for that client.

        Returns false if this worker does not have the socket, or loses it meanwhile.
        Raises `socketio.exceptions.TimeoutError` after `timeout` seconds.
        """

        async def sleep(seconds: float) -> None:
            self.sleep(seconds)

        return run_blocking(self._drain(sid, namespace, timeout, sleep))

    def send(self, data: Any, *args: Any, **options: Any) -> None:
        self.emit("message", data, *args, **options)

    def enter_room(
        self, sid: str | None, room: Any, namespace: str | None = None, *, session: Filter | None = None
    ) -> None:
        run_blocking(self._route_change_room("join", sid, room, namespace, session))

    def leave_room(
        self, sid: str | None, room: Any, namespace: str | None = None, *, session: Filter | None = None
    ) -> None:
        run_blocking(self._route_change_room("leave", sid, room, namespace, session))

    def close_room(self, room: Any, namespace: str | None = None) -> None:
        run_blocking(self._route_close_room(room, namespace))

    def confirm_rooms(self) -> None:
        """Returns when this worker's earlier joins and leaves have taken effect on all nodes.

        Call it after a change for another worker's socket, before you tell another worker to emit. The HTTP API and
        emitters do not need it. In an outage, it logs a warning and returns.
        """
        if self.bridge:
            run_blocking(self.bridge.confirm_rooms())

    def disconnect(
        self,
        sid: str | None = None,
        namespace: str | None = None,
        ignore_queue: bool = False,
        *,
        session: Filter | None = None,
    ) -> None:
        run_blocking(self._route_disconnect(sid, namespace, ignore_queue, session))

    def get_session(self, sid: str, namespace: str | None = None) -> Session:
        if self.bridge:
            return self.bridge.socket(sid, namespace).session
        return super().get_session(sid, namespace)  # type: ignore[no-any-return]

    def save_session(self, sid: str, session: Session, namespace: str | None = None) -> None:
        if self.bridge:
            self.bridge.save_session(sid, session, namespace)
        else:
            super().save_session(sid, session, namespace)


class WSGIApp(middleware.WSGIApp):  # type: ignore[misc]
    """If `launch.py` has not noticed the web server, the first request starts the worker."""

    _is_checked = False

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        wsgi_apps[id(self)] = self

    def __call__(self, environ: Environ, start_response: Callable[..., object]) -> Any:
        if isinstance(self.engineio_app, Server):
            if not self._is_checked and not is_test_request.get():
                self._is_checked = True
                two_servers.check_application(two_servers.serving_or(self.engineio_app), self)
            if not is_test_request.get():
                two_servers.check_use(self.engineio_app)
            self.engineio_app._start()
            if self.engineio_app.bridge:
                answer = fronts.serve_wsgi(self.engineio_app, self.engineio_path, environ, start_response)
                if answer is not None:
                    return answer
        return super().__call__(environ, start_response)
