"""What the servers for asyncio and for threads share."""

import asyncio
import contextlib
import inspect
import time
from collections.abc import Awaitable, Callable
from typing import Any

from socketio import exceptions  # type: ignore[import-untyped]

from flotilla_worker import AsyncEmitter, ConfigurationError, Emitter, PushError
from flotilla_worker.data.session import Filter, checked_filter, matches
from flotilla_worker.emitter.batch import Batch, without_blocking

from .adapters.bridged_manager import is_queue
from .adapters.kept_manager import KeptManager
from .adapters.queues import ManagerMembers, attach, check_no_filter, has_other_channel, note_refusal, unrouted
from .adapters.replaced_manager import check_manager, route_calls, show_through
from .calls import local_servers
from .calls.bridge import Bridge, Runner
from .data.sessions import Session
from .handshakes.proxy import client_url
from .options import option_warnings
from .process import process, two_servers, unsent_calls
from .process.launch import launch
from .process.serializers import json_module
from .process.versions import name_warnings, version_warnings
from .settings import has_cluster, has_push, keeps_adapter, log, role, session_keys
from .sockets.engine_sockets import ALWAYS_EMPTY, EngineSockets

# Without a cluster: seconds between two looks at a client's queue.
QUEUE_INTERVAL = 0.002
JOB_WITHOUT_PUSH = (
    "FLOTILLA_ROLE is job, so this server reaches clients only through the HTTP API of the nodes. Set "
    "FLOTILLA_PUSH_URL to their push.address"
)


def is_kept_emitter(manager: Any) -> bool:
    return keeps_adapter() and is_queue(manager) and manager.write_only


def prepare(options: dict[str, Any]) -> dict[str, Any]:
    """Returns the options for the class of python-socketio."""
    if isinstance(options.get("client_manager"), Emitter | AsyncEmitter):
        return {**options, "client_manager": None}
    if is_kept_emitter(options.get("client_manager")):
        return options
    if not has_cluster():
        log.warning("FLOTILLA_URL is not set, so python-socketio serves the clients itself")
        return options
    return {**options, "client_manager": None}


class BaseServer:
    """Without a cluster, `bridge` is `None` and each call goes to python-socketio."""

    batch = Batch
    bridge: Bridge | None = None
    # Whether the task that keeps the link has had its first turn.
    has_run = False

    _emitter: Emitter | None = None
    _given_manager: object = None
    _write_only_manager: Any = None
    # Without a cluster: the event loop in which the last client has connected.
    _loop_of_clients: asyncio.AbstractEventLoop | None = None

    def __setattr__(self, name: str, value: object) -> None:
        """An assigned queue counts like `client_manager`. The server keeps its own manager, which has the rooms."""
        if name == "manager" and self.bridge and (isinstance(value, ManagerMembers) or is_queue(value)):
            self._adopt_manager(value)
            return
        if name == "manager" and self.bridge:
            check_manager(value)
        super().__setattr__(name, value)

    def _adopt_manager(self, manager: Any) -> None:
        if not self.bridge or manager is self._given_manager:
            return
        self._given_manager = manager
        if keeps_adapter() and is_queue(manager):
            self.bridge.keep(manager)
        else:
            check_manager(manager)
            attach(manager, self)
            self.bridge.replace_queue(manager)
        if is_queue(manager) or isinstance(manager, ManagerMembers):
            show_through(self, manager)

    def _open_emitter(self, manager: object) -> bool:
        """Returns whether the server is only there to emit, as one with a write-only manager is."""
        if is_kept_emitter(manager):
            return True
        local_servers.servers[self] = {}
        if getattr(manager, "write_only", False):
            self._write_only_manager = manager
        emitter = manager.blocking if isinstance(manager, AsyncEmitter) else manager
        if isinstance(emitter, Emitter):
            self._emitter = emitter
        elif has_cluster() and has_push():
            self._emitter = Emitter(channel=getattr(self._write_only_manager, "channel", None))
        if self._emitter and not self._emitter.json:
            self._emitter.json = json_module(self.packet_class)  # type: ignore[attr-defined]
        return self._emitter is not None and self._emitter is emitter

    def _kept(self, session: Filter | None, is_local: bool = False) -> KeptManager | None:
        """The kept manager, if a call also concerns old servers. These would take a filter for "everybody"."""
        bridge = self.bridge
        return bridge.kept if bridge and not is_local and session is None and not bridge.outbound.is_muted else None

    def _is_own(self, sid: object, namespace: str | None) -> bool:
        return bool(self.bridge and self.bridge.registry.get(sid, namespace or "/"))

    def _kept_for_emit(self, rooms: object, session: Filter | None, ignore_queue: bool) -> KeptManager | None:
        kept = self._kept(session, ignore_queue)
        return kept if kept and rooms not in ([], (), set()) else None

    def _pushing(self, is_local: bool = False) -> Emitter | None:
        """A process that imports the application but serves nobody, such as a task queue, has no link."""
        if self.bridge and self.bridge.is_started:
            return None
        if self._write_only_manager and has_other_channel(self._write_only_manager):
            self._use_queue(self._write_only_manager)
        two_servers.check_use(self)
        # A local call is only for the clients of this process.
        if is_local:
            return None
        if self.bridge and not self._emitter:
            if role() == "job":
                raise ConfigurationError(JOB_WITHOUT_PUSH)
            unsent_calls.watch_exit()
            self.bridge.warn_once("push", "an emit waits for the start of the server. In a job, set FLOTILLA_PUSH_URL")
        return self._emitter

    async def _try_push(self, method: Callable[..., object], *args: object, **options: object) -> bool:
        """Returns `False` if the nodes have refused the channel, so that python-socketio must publish the call."""
        manager = self._write_only_manager
        try:
            if self.is_asyncio_based():  # type: ignore[attr-defined]
                await without_blocking(method, *args, **options)
            else:
                method(*args, **options)
        except PushError as error:
            note_refusal(manager, error)
            check_no_filter(manager, options)
            self._use_queue(manager)
            return False
        return True

    def _use_queue(self, given: Any) -> None:
        """Leaves all further calls to python-socketio, which publishes them through the write-only manager."""
        manager = given._original if isinstance(given, ManagerMembers) else given
        manager.set_server(self)
        with contextlib.suppress(ValueError):
            process.servers.remove(self)
        # One update, because another thread may emit meanwhile.
        vars(self).update(manager=manager, bridge=None, _emitter=None, _write_only_manager=None)

    def _own_sockets(self, namespace: str | None, rooms: object, skip: object, session: Filter) -> list[str]:
        """Applies a filter without a cluster."""
        wanted, keys = checked_filter(session), session_keys()
        server: Any = self
        namespace = namespace or "/"
        selected = []
        for sid, eio_sid in [] if rooms in ([], ()) else server.manager.get_participants(namespace, rooms):
            is_match = wanted.keys() <= keys and matches(self._own_session(namespace, eio_sid), wanted)
            if is_match and sid not in (skip if isinstance(skip, list) else [skip]):
                selected.append(sid)
        return selected

    def _own_session(self, namespace: str, eio_sid: str) -> Session:
        """Without a cluster: the values of `save_session` and of Flask's `session`."""
        server: Any = self
        own = getattr(server.eio.sockets.get(eio_sid), "session", {}).get(namespace, {})
        return {**server.environ.get(eio_sid, {}).get("saved_session", {}), **own}

    def _own_targets(self, sid: str | None, namespace: str | None, session: Filter | None) -> list[str | None]:
        return [sid] if session is None else [*self._own_sockets(namespace, sid, None, session)]

    async def _call_original(self, method: str, *args: object) -> None:
        if inspect.iscoroutine(result := getattr(super(), method)(*args)):
            await result

    async def _route_change_room(
        self, kind: str, sid: str | None, room: object, namespace: str | None, session: Filter | None
    ) -> None:
        method = "enter_room" if kind == "join" else "leave_room"
        if kept := self._kept(session):
            await kept.change_room(kind, sid, room, namespace or "/")
        elif (emitter := self._pushing()) and await self._try_push(
            unrouted(emitter, method), sid, namespace, room, session=session
        ):
            return
        elif self.bridge:
            self.bridge.change_room(kind, sid, room, namespace or "/", session)
        else:
            for one in self._own_targets(sid, namespace, session):
                await self._call_original(method, one, room, namespace)

    async def _route_close_room(self, room: object, namespace: str | None) -> None:
        if kept := self._kept(None):
            await kept.close_room(room, namespace or "/")
        elif (emitter := self._pushing()) and await self._try_push(emitter.close_room, room, namespace):
            return
        elif self.bridge:
            self.bridge.close_room(room, namespace or "/")
        else:
            await self._call_original("close_room", room, namespace)

    async def _route_disconnect(
        self, sid: str | None, namespace: str | None, is_local: bool, session: Filter | None
    ) -> None:
        if self.bridge and is_local and session is None and not self._is_own(sid, namespace):
            return
        if kept := self._kept(session, is_local or self._is_own(sid, namespace)):
            await kept.disconnect(sid, namespace or "/")
        elif (emitter := self._pushing(is_local and session is None)) and await self._try_push(
            unrouted(emitter, "disconnect"), sid, namespace, session=session
        ):
            return
        elif self.bridge:
            await self.bridge.disconnect(sid, namespace or "/", session)
        else:
            for one in self._own_targets(sid, namespace, session):
                await self._call_original("disconnect", one, namespace, is_local)

    def _join_cluster(self, runner: Runner, options: dict[str, Any]) -> Bridge:
        client_url()
        for warning in (*version_warnings(self.async_mode), *name_warnings(self), *option_warnings(options)):  # type: ignore[attr-defined]
            log.warning("%s", warning)
        self.bridge = Bridge(self, runner, options)
        self.eio.sockets = EngineSockets(lambda: self._warn_once(ALWAYS_EMPTY))  # type: ignore[attr-defined]
        route_calls(self)
        self._adopt_manager(options.get("client_manager"))
        launch.add(self)
        return self.bridge

    def _warn_once(self, message: str) -> None:
        if self.bridge:
            self.bridge.warn_once(message, message)

    async def _drain(
        self, sid: str, namespace: str | None, seconds: float | None, sleep: Callable[[float], Awaitable[None]]
    ) -> bool:
        if self.bridge:
            result = await self.bridge.drain(sid, namespace or "/", seconds)
        else:
            result = await self._drain_own_queue(sid, namespace or "/", seconds, sleep)
        if result is None:
            raise exceptions.TimeoutError
        return result

    async def _drain_own_queue(
        self, sid: str, namespace: str, seconds: float | None, sleep: Callable[[float], Awaitable[None]]
    ) -> bool | None:
        """Without a cluster. Returns `None` after `seconds`."""
        server: Any = self
        began = time.monotonic()
        while server.manager.is_connected(sid, namespace):
            connection = server.eio.sockets.get(server.manager.eio_sid_from_sid(sid, namespace))
            # A test client has no queue.
            if connection is None or connection.queue.empty():
                return True
            if seconds is not None and time.monotonic() - began >= seconds:
                return None
            await sleep(QUEUE_INTERVAL)
        return False

    def _leave_cluster(self) -> None:
        """Keeps a unit test in its process, although that has the variables of a worker."""
        if self.bridge and self.bridge.is_started:
            raise RuntimeError(
                "A test client cannot use a server that serves a cluster. Run tests without FLOTILLA_URL"
            )
        if self.bridge:
            log.warning("this server has a test client, so it neither serves nor reaches the clients of the cluster")
            process.servers.remove(self)
        self.bridge = self._emitter = None

    def get_environ(self, sid: str, namespace: str | None = None) -> Any:
        socket = self.bridge and self.bridge.registry.get(sid, namespace or "/")
        return socket.environ if socket else super().get_environ(sid, namespace)  # type: ignore[misc]

    def transport(self, sid: str, namespace: str | None = None) -> str:
        if self.bridge:
            return self.bridge.transport(sid, namespace)
        return super().transport(sid, namespace)  # type: ignore[misc, no-any-return]

    def is_active(self) -> bool:
        """False for a standby of the placement "single", and for a worker without a link. True without a cluster."""
        return self.bridge.standby.is_active if self.bridge else True

    def epoch(self, sid: str, namespace: str | None = None) -> int | None:
        """A number that grows with each move of this client's placement key. A database can refuse late writes by it.

        It is `None` without a key. Raises `KeyError` for a socket that this worker does not have.
        """
        return self.bridge.epoch(sid, namespace or "/") if self.bridge else None

    def instrument(self, *args: Any, **options: Any) -> Any:
        if self.bridge:
            return log.warning("instrument() has no effect. Add admin to the apps of the nodes")
        return super().instrument(*args, **options)  # type: ignore[misc]
