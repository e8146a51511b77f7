"""`socketio.AsyncServer` with its clients on a cluster."""

import asyncio
import contextvars
import inspect
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import Any

from socketio import asgi, async_server  # type: ignore[import-untyped]

from flotilla_worker import ConfigurationError
from flotilla_worker.calls.emit_runs import EmitRuns
from flotilla_worker.data.session import Filter
from flotilla_worker.link.link import Uplink
from flotilla_worker.link.payload import target_rooms
from flotilla_worker.settings import NODE_WAIT

from .base_server import BaseServer, prepare
from .calls.bridge import Bridge
from .calls.presence import AsyncPresence
from .data.sessions import Session
from .handshakes import fronts
from .handshakes.environ import separate_underscores
from .handshakes.proxy import LINK_WAIT, AsyncProxy
from .handshakes.replay import current_copy
from .process import outermost, process, two_servers
from .process.client_connections import kept_from_children
from .process.launch import launch
from .process.listeners import Listener
from .process.signals import Service, hold
from .settings import has_cluster, log, role
from .sockets.tasks import Tasks

Message = dict[str, Any]
# Seconds for which an emit lets the link and other handlers run. One iteration of the loop would not be enough.
EMIT_PAUSE = 0.001


class AsyncServer(BaseServer, AsyncPresence, async_server.AsyncServer):  # type: ignore[misc]
    def __init__(
        self,
        client_manager: Any = None,
        logger: Any = False,
        json: Any = None,
        async_handlers: bool = True,
        namespaces: Any = None,
        **options: Any,
    ) -> None:
        options.update(client_manager=client_manager, async_handlers=async_handlers, namespaces=namespaces)
        super().__init__(logger=logger, json=json, **prepare(options))
        self._serving: asyncio.Task[None] | None = None
        self._runs = EmitRuns(log)
        # The routes of aiohttp. An outer application can still give them a prefix.
        self._resources: list[Any] = []
        if not self._open_emitter(client_manager) and has_cluster():
            self._uplink = Uplink(lambda *link: bridge.link(*link))
            self._proxy = AsyncProxy(self.eio)
            self.eio.handle_request = self._pass_on
            self._job_runner = Tasks(self._uplink, self._runs)
            bridge = self._join_cluster(self._job_runner, options)

    @property
    def _is_serving(self) -> bool:
        return self._serving is not None and not self._serving.done()

    async def start(self) -> None:
        """Begins to take clients, without waiting for a node. A process that accepts connections calls it by itself."""
        self._start("it has called start()")

    def _start(self, reason: str, may_restart: bool = True) -> None:
        has_stopped = self._serving is not None and self._serving.done()
        if self.bridge and (not self._serving or (has_stopped and may_restart)) and role() != "job":
            process.check_alone(self)
            if has_stopped:
                self._uplink.reset()
                if self.async_mode == "asgi":
                    self.bridge.replay = None  # It has the state of the last lifespan.
            self.bridge.note_start()
            self._serving = asyncio.create_task(self._serve(self.bridge, reason), context=contextvars.Context())
            loop = asyncio.get_running_loop()
            service = Service(
                lambda: loop.is_closed() or loop.call_soon_threadsafe(self._uplink.stop, True),
                lambda: self._is_serving and loop.is_running(),
                lambda: self._uplink.submitted_jobs,
                self.bridge.nodes.takeover.exit_if_old,
            )
            hold(service)

    def run_beside(self, listener: Listener | None, reason: str) -> None:
        """Serves as long as the web server, which can also end without a signal."""

        def after_handover(proceed: Callable[[], object]) -> None:
            if self._serving and self._is_serving and listener and not listener.is_open:
                self._uplink.stop(process.is_supervised())
                self._serving.add_done_callback(lambda _task: proceed())
            else:
                proceed()

        assert self.bridge
        self.bridge.add_start_context()
        self._start(reason)
        outermost.connect(self)
        outermost.delay_shutdown(after_handover)

    async def _serve(self, bridge: Bridge, reason: str) -> None:
        self.has_run = True
        self._runs.note_loop()
        process.announce(reason)
        outermost.connect(self)
        try:
            bridge.prepare_link()
            await self._uplink.serve(bridge.nodes)
        except ConfigurationError as error:
            process.fail(error)
        except Exception:
            # Nothing awaits this task before the shutdown, so asyncio would not report the error.
            log.exception("this process takes no more clients, because its link has failed unexpectedly")
            raise
        finally:
            bridge.note_stop()
            launch.note_stop()
            await self._proxy.close()

    async def shutdown(self) -> None:
        """Hands the clients over to other workers."""
        if self._serving:
            self._uplink.stop()
            await asyncio.shield(self._serving)
        await super().shutdown()

    def attach(self, app: Any, socketio_path: str = "socket.io") -> None:
        super().attach(app, socketio_path)
        if self.bridge and self.async_mode == "aiohttp":
            from .handshakes.aiohttp_replay import aiohttp_replay

            path = f"/{socketio_path.strip('/')}/"
            resource = next(resource for resource in app.router.resources() if resource.canonical == path)
            self._resources.append(resource)
            if not self.bridge.skips_middleware:
                self.bridge.replay = aiohttp_replay(app, resource)
            app.middlewares.insert(0, fronts.aiohttp_front(self.bridge.standby, resource))
            app.on_shutdown.insert(0, lambda _app: self.shutdown())

    async def _handle_eio_connect(self, eio_sid: str, environ: Message) -> Any:
        self._loop_of_clients = asyncio.get_running_loop()
        return await super()._handle_eio_connect(eio_sid, environ)

    async def _pass_on(self, *args: Any, **options: Any) -> Any:
        """Replaces `handle_request` of python-engineio, which each web server calls."""
        assert self.bridge
        two_servers.check_use(self)
        copy = current_copy.get()
        if not copy:
            # Requests still arrive while the web server shuts down.
            self._start("it has received a request for Socket.IO", may_restart=False)
        environ = self.eio._async["translate_request"](*args, **options)
        if inspect.isawaitable(environ):
            environ = await environ
        if not environ:
            return None
        separate_underscores(environ)
        if copy:
            return await copy.answer_async(environ, *args)
        with kept_from_children(environ):
            deadline = time.monotonic() + LINK_WAIT
            while self._is_serving and not self.bridge.client_port and time.monotonic() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            return await self._proxy.serve(self.bridge, environ, *args)

    async def emit(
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
            await kept.emit(event, data, namespace or "/", rooms, skip_sid, callback, direct)
            await self._pace(kept.bridge)
        elif (emitter := self._pushing(is_local=ignore_queue and session is None)) and await self._try_push(
            emitter.emit, event, data, namespace, rooms, skip_sid, callback, session=session
        ):
            return
        elif bridge := self.bridge:
            bridge.emit(event, data, namespace or "/", rooms, skip_sid, callback, ignore_queue, session, direct)
            await self._pace(bridge)
        elif session is None:
            await super().emit(event, data, to, room, skip_sid, namespace, callback, ignore_queue)
        elif sids := self._own_sockets(namespace, rooms, skip_sid, session):
            await super().emit(event, data, to=sids, namespace=namespace, callback=callback)

    async def _pace(self, bridge: Bridge) -> None:
        """A loop that only emits must let the link run."""
        is_serving = bridge.is_linked and not bridge.has_ended
        if is_serving and self._runs.note_emit():
            await self._suspend(bridge)
        if not is_serving or bridge.is_full:
            with self._job_runner.pausing():
                await self._wait_for_link(bridge)

    async def _wait_for_link(self, bridge: Bridge) -> None:
        if not bridge.is_linked:
            await asyncio.sleep(0)
        elif bridge.has_ended:
            # The process may exit right after this emit.
            deadline = time.monotonic() + NODE_WAIT
            await asyncio.sleep(0)
            while self._uplink.has_unsent and time.monotonic() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(EMIT_PAUSE)
        while bridge.is_full:  # noqa: ASYNC110
            await asyncio.sleep(EMIT_PAUSE)

    async def _suspend(self, bridge: Bridge) -> None:
        with self._job_runner.pausing():
            await self._job_runner.wait_alone(Future(), EMIT_PAUSE)
            # A full outbox must not cost this emit a second pause.
            await self._wait_for_link(bridge)
        self._runs.resume()

    async def drain(self, sid: str, namespace: str | None = None, *, timeout: float | None = None) -> bool:  # noqa: ASYNC109
        """Waits until the node has written the earlier emits to the client, and nothing else waits for that client.

        Returns false if this worker does not have the socket, or loses it meanwhile.
        Raises `socketio.exceptions.TimeoutError` after `timeout` seconds.
        """
        return await self._drain(sid, namespace, timeout, asyncio.sleep)

    async def send(self, data: Any, *args: Any, **options: Any) -> None:
        await self.emit("message", data, *args, **options)

    async def enter_room(
        self, sid: str | None, room: Any, namespace: str | None = None, *, session: Filter | None = None
    ) -> None:
        await self._route_change_room("join", sid, room, namespace, session)

    async def leave_room(
        self, sid: str | None, room: Any, namespace: str | None = None, *, session: Filter | None = None
    ) -> None:
        await self._route_change_room("leave", sid, room, namespace, session)

    async def close_room(self, room: Any, namespace: str | None = None) -> None:
        await self._route_close_room(room, namespace)

    async def confirm_rooms(self) -> None:
        """Returns when this worker's earlier joins and leaves have taken effect on all nodes.

        Call it after a change for another worker's socket, before you tell another worker to emit. The HTTP API and
        emitters do not need it. In an outage, it logs a warning and returns.
        """
        if self.bridge:
            await self.bridge.confirm_rooms()

    async def disconnect(
        self,
        sid: str | None = None,
        namespace: str | None = None,
        ignore_queue: bool = False,
        *,
        session: Filter | None = None,
    ) -> None:
        await self._route_disconnect(sid, namespace, ignore_queue, session)

    async def get_session(self, sid: str, namespace: str | None = None) -> Session:
        if self.bridge:
            return self.bridge.socket(sid, namespace).session
        return await super().get_session(sid, namespace)  # type: ignore[no-any-return]

    async def save_session(self, sid: str, session: Session, namespace: str | None = None) -> None:
        if self.bridge:
            self.bridge.save_session(sid, session, namespace)
        else:
            await super().save_session(sid, session, namespace)


class ASGIApp(asgi.ASGIApp):  # type: ignore[misc]
    """Takes clients after the start-up of the application, and hands them over before its shutdown."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        if bridge := getattr(self.engineio_server, "bridge", None):
            bridge.has_asgi_app = True

    async def __call__(self, scope: Message, receive: fronts.Receive, send: fronts.Send) -> None:
        bridge = getattr(self.engineio_server, "bridge", None)
        if not (bridge and await fronts.serve_asgi(bridge.standby, self.engineio_path or "/", scope, receive, send)):
            await super().__call__(scope, receive, send)

    async def lifespan(
        self, scope: Message, receive: Callable[[], Awaitable[Message]], send: Callable[[Message], Awaitable[None]]
    ) -> None:
        server = self.engineio_server

        async def receive_event() -> Message:
            event = await receive()
            if event["type"] == "lifespan.shutdown":
                server._uplink.is_exiting |= process.is_supervised()
                await server.shutdown()
            return event

        async def send_event(event: Message) -> None:
            if event["type"] == "lifespan.startup.complete":
                two_servers.check_lifespan(server, self)
                server._start("a web server has started its ASGIApp")
            await send(event)

        if getattr(server, "bridge", None):
            await super().lifespan(scope, receive_event, send_event)
        else:
            await super().lifespan(scope, receive, send)
