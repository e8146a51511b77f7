"""With FLOTILLA_ADAPTER=keep, a worker also stays a member of the application's message queue, such as Redis.

Each call goes to the cluster and to the queue. A call from the queue goes only to this worker's sockets.
"""

import itertools
import math
import threading
import time
from collections.abc import Hashable
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any

from flotilla_worker import ConfigurationError
from flotilla_worker.link.payload import room_name

from ..settings import log
from .bridged_manager import SERVED, BridgedManager, Callback, Message, describe

if TYPE_CHECKING:
    from ..calls.bridge import Bridge

REPORT_SECONDS = 60
STILL_SENDS = "an old server or emitter still sends, so FLOTILLA_ADAPTER=keep is still needed"
NO_QUEUE = (
    "FLOTILLA_ADAPTER is keep, but the server has no message queue, so its clients would miss the packets of old "
    "servers. Pass it the client_manager or message_queue of those servers, or unset FLOTILLA_ADAPTER"
)

# Whether the manager is publishing a copy with the key `SERVED`.
is_served = ContextVar("flotilla_is_served", default=False)


class KeptManager(BridgedManager):
    def __init__(self, bridge: "Bridge", manager: Any) -> None:
        super().__init__(bridge, manager)
        self._reported_at = -math.inf
        self._ack_ids = itertools.count(1)
        self._callbacks_lock = threading.Lock()
        own_sockets = {
            "enter_room": self._as_method(partial(self._change_own_room, "join")),
            "leave_room": self._as_method(partial(self._change_own_room, "leave")),
            "_generate_ack_id": staticmethod(self._add_callback),
        }
        self._take_over(own_sockets, {"_publish": staticmethod(self._mark_and_publish)})
        bridge.registry.mirror_into(manager)

    def listen(self) -> None:
        try:
            super().listen()
        except RuntimeError as error:
            raise ConfigurationError(f"FLOTILLA_ADAPTER is keep, but the message queue has failed: {error}") from error

    async def _receive(self, message: Message) -> None:
        if is_served.get() or not self._is_worker or self.bridge.kept is not self:
            return
        if message.get(SERVED):
            return await self._catch_up(message)
        if time.monotonic() - self._reported_at >= REPORT_SECONDS:
            self._reported_at = time.monotonic()
            log.warning("%s: %s", STILL_SENDS, describe(message))
        await self._carry_out(message)

    async def _catch_up(self, message: Message) -> None:
        """Holds the queue back until this worker knows of a change of rooms that another worker has awaited.

        Otherwise the sender's next emit could overtake that change, if it goes through an old emitter.
        """
        registry, namespace, room = self.bridge.registry, message.get("namespace") or "/", message.get("room")
        match message["method"]:
            case "close_room":
                for member in registry.participants(namespace, [room]):
                    if room_name(room) in member.rooms:
                        await self.bridge.catch_up(member)
            case "enter_room" | "leave_room" as call if socket := registry.get(message.get("sid"), namespace):
                if (room_name(room) in socket.rooms) != (call == "enter_room"):
                    await self.bridge.catch_up(socket)

    async def _change_own_room(self, kind: str, sid: str, namespace: str, room: object, eio_sid: object = None) -> None:
        """For an application that calls its manager itself."""
        if not is_served.get():
            self.bridge.change_room(kind, sid, room, namespace, None)

    async def _deliver(self, *args: Any, **options: Any) -> None:
        if not is_served.get():
            await super()._deliver(*args, **options)

    @property
    def _is_worker(self) -> bool:
        """Any other process, such as a job, acts as an old server: it reaches moved clients through their workers."""
        return self.bridge.is_serving

    def _mark_and_publish(self, message: Message) -> object:
        return self._class._publish(self._manager, message | {SERVED: True} if is_served.get() else message)

    async def _publish(self, call: str, *args: object, **options: object) -> None:
        token = is_served.set(self._is_worker)
        try:
            await self.bridge.runner.call(partial(getattr(self._manager, call), *args, **options))
        finally:
            is_served.reset(token)

    def _add_callback(self, room: object, callback: Callback) -> int:
        """python-socketio counts for each room. With one counter, a room's entry can go, and no id returns."""
        with self._callbacks_lock:
            ack_id = next(self._ack_ids)
            self._manager.callbacks.setdefault(room, {})[ack_id] = callback
            return ack_id

    def _remove_callback(self, room: object, callback: Callback) -> None:
        with self._callbacks_lock:
            waiting = self._manager.callbacks.get(room, {})
            for ack_id in [ack_id for ack_id, other in [*waiting.items()] if other is callback]:
                waiting.pop(ack_id, None)
            if not waiting:
                self._manager.callbacks.pop(room, None)

    async def emit(
        self, event: str, data: object, namespace: str, to: Any, skip: object, callback: Callback, is_direct: bool
    ) -> None:
        is_answered = threading.Lock()

        def answer(*args: object) -> object:
            """As with the queue alone, the first answer of either side ends the call."""
            if not (callback and is_answered.acquire(blocking=False)):
                return None
            if isinstance(to, Hashable):
                self._remove_callback(to, answer)
            return callback(*args)

        once = answer if callback else None
        if self._is_worker:
            self.bridge.emit(event, data, namespace, to, skip, once, False, None, is_direct)
        await self._publish("emit", event, data, namespace, room=to, skip_sid=skip, callback=once)
        # The cluster's answer can come before the manager has stored the callback.
        if is_answered.locked():
            self._remove_callback(to, answer)

    async def change_room(self, kind: str, sid: object, room: object, namespace: str) -> None:
        """For an own socket, the manager publishes nothing. But its class may wait for a subscription."""
        if self._is_worker:
            self.bridge.change_room(kind, sid, room, namespace, None)
        await self._publish("enter_room" if kind == "join" else "leave_room", sid, namespace, room)

    async def close_room(self, room: object, namespace: str) -> None:
        if self._is_worker:
            self.bridge.close_room(room, namespace)
        await self._publish("close_room", room, namespace)

    async def disconnect(self, sid: object, namespace: str) -> None:
        if self._is_worker:
            await self.bridge.disconnect(sid, namespace, None)
        await self._publish("disconnect", sid, namespace)
