"""The base of the classes that run the application's own manager, such as the one for Redis, beside the cluster."""

import asyncio
import threading
import uuid
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

import socketio  # type: ignore[import-untyped]
from socketio.async_pubsub_manager import AsyncPubSubManager  # type: ignore[import-untyped]

from flotilla_worker.link.payload import room_name

from ..sockets.threads import run_blocking

if TYPE_CHECKING:
    from ..calls.bridge import Bridge

Message = dict[str, Any]
Callback = Callable[..., object] | None

# A worker with FLOTILLA_ADAPTER=keep sends each call to the cluster, and a copy with this key to the old servers.
# They ignore the key, and all workers drop such a copy.
SERVED = "flotilla_served"


def is_queue(manager: object) -> bool:
    return isinstance(manager, socketio.PubSubManager | AsyncPubSubManager)


def is_running(listener: Any) -> bool:
    """For a task, a thread or a greenlet. python-engineio wraps a greenlet of eventlet."""
    if isinstance(listener, asyncio.Future):
        return not listener.done() and not listener.get_loop().is_closed()
    if isinstance(listener, threading.Thread):
        return listener.is_alive()
    return not getattr(getattr(listener, "g", listener), "dead", True)


def describe(message: Message) -> str:
    """Clients can choose the names, so they are quoted and cut."""
    fields = [
        f"{key} {message[key]!r:.100}" for key in ("event", "room", "sid", "namespace") if message.get(key) is not None
    ]
    return f"{message['method']} with {', '.join(fields)}"


class BridgedManager:
    """The application's manager still reads and writes all messages, because their format depends on its version."""

    def __init__(self, bridge: "Bridge", manager: Any) -> None:
        self.bridge, self._manager = bridge, manager
        self._is_listening = False
        # An application's factory can give one manager to several servers in turn.
        self._class = getattr(manager, "_flotilla_class", type(manager))

    def _take_over(self, own_sockets: dict[str, object], members: dict[str, object]) -> None:
        """Gives the manager a subclass with `members`. `own_sockets` replace the methods that act on its sockets."""
        # In the new class, this base comes between `PubSubManager` and `Manager`, and so gets the decoded emits.
        plain = socketio.AsyncManager if self.bridge.server.is_asyncio_based() else socketio.Manager
        base = type("OwnSockets", (plain,), {"emit": self._as_method(self._deliver), **own_sockets})
        calls = ("emit", "enter_room", "leave_room", "close_room", "disconnect")
        members = members | {f"_handle_{call}": self._as_method(self._receive) for call in calls}
        members |= {"initialize": staticmethod(self._initialize), "_flotilla_class": self._class}
        self._manager.__class__ = type(self._class.__name__, (self._class, base), members)
        self._manager.set_server(self.bridge.server)

    def _as_method(self, work: Callable[..., Coroutine[Any, Any, None]]) -> object:
        if self.bridge.server.is_asyncio_based():
            return staticmethod(work)
        return staticmethod(lambda *args, **options: run_blocking(work(*args, **options)))

    def _initialize(self) -> None:
        """An application may start the listener itself. A second one would deliver each message twice."""
        if not is_running(getattr(self._manager, "thread", None)):
            self._class.initialize(self._manager)

    def listen(self) -> None:
        """Raises `RuntimeError` if the manager cannot run in this process."""
        # A server can start again. Its listener has ended only if its event loop has.
        listener = getattr(self._manager, "thread", None)
        if self._is_listening and not (isinstance(listener, asyncio.Future) and not is_running(listener)):
            return
        self._is_listening = True
        # Forked workers would share the id, and take each other's messages for their own.
        self._manager.host_id = uuid.uuid4().hex
        self._manager.initialize()

    async def _receive(self, message: Message) -> None:
        """Gets each call that arrives through the queue."""
        raise NotImplementedError

    async def _carry_out(self, message: Message) -> None:
        """Applies a call from the queue to this worker's own sockets. Other workers and servers get it too."""
        bridge, sid, room = self.bridge, message.get("sid"), message.get("room")
        namespace = message.get("namespace") or "/"
        match message["method"]:
            case "emit":
                await self._decode_emit(message)
            case "close_room":
                for socket in bridge.registry.participants(namespace, [room]):
                    bridge.change_room("leave", socket.sid, room, namespace, None, writes_early=False)
            case "disconnect" if bridge.registry.get(sid, namespace):
                await bridge.disconnect(sid, namespace, None)
            case "enter_room" | "leave_room" as call if bridge.registry.get(sid, namespace):
                kind = "join" if call == "enter_room" else "leave"
                bridge.change_room(kind, sid, room, namespace, None, writes_early=False)

    async def _decode_emit(self, message: Message) -> None:
        """The manager decodes the message, and then calls `_deliver`."""
        await self.bridge.runner.call(self._class._handle_emit, self._manager, message)

    async def _deliver(
        self,
        event: str,
        data: object,
        namespace: str | None,
        room: object = None,
        skip_sid: object = None,
        callback: Callback = None,
        **_others: object,
    ) -> None:
        rooms = room if isinstance(room, list | tuple) else [room]
        skip = skip_sid if isinstance(skip_sid, list) else [skip_sid]
        sockets = self.bridge.registry.participants(namespace or "/", rooms)
        # An emit to all must not reach a client that `connect` may still refuse.
        sockets = [socket for socket in sockets if socket.sid not in skip and (socket.has_verdict or room is not None)]
        if sockets:
            names = [] if None in rooms else [*map(room_name, rooms)]
            skipped = [sid for sid in skip if isinstance(sid, str)]
            self.bridge.emit_to_own(sockets, names, skipped, event, data, callback)
