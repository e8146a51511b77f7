"""Holds the handlers of an application, and its calls to the whole cluster."""

import asyncio
import contextlib
import signal
import time
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from .calls.confirmations import Confirmation, Confirmations
from .calls.emit_runs import EmitRuns
from .calls.fetches import Fetches, Rows
from .calls.members import Members, RoomMember, member_rooms, wait_with_asyncio
from .calls.outbound import Outbound
from .calls.packet_limits import PacketLimits
from .calls.presence import P, Presence, check_handler
from .data.session import Filter, filtered
from .link.link import Uplink
from .link.link_core import Node
from .link.link_reports import LinkReports
from .link.outbox import Outbox
from .link.payload import DIRECT, Payload, emit_frame, encode_args, encode_frame, room_names
from .process.program import program_name
from .settings import STOP_SIGNALS, Nodes, log, mutes_standby
from .sockets.dispatcher import Dispatcher, Handler
from .sockets.life import fate
from .sockets.namespaces import Namespaces, check_namespace
from .standby.role import Role
from .standby.takeover import note_worker_start

H = TypeVar("H", bound=Handler)
Rooms = str | int | Iterable[str | int]
ONLY_OWN_SOCKETS = (
    "this worker is stopping, so disconnect_sockets() without `to` or `session` disconnects only the sockets that it "
    "has not handed over. Remove the call from the shutdown code, or name a room"
)


class Worker:
    """`url` has the `gateway.address` of nodes, with commas between them. Defaults: FLOTILLA_URL and FLOTILLA_KEY."""

    def __init__(self, url: str | None = None, key: str | None = None) -> None:
        self._link_reports = LinkReports(log)
        self.linked = asyncio.Event()
        self._url, self._key = url, key
        self._program = program_name()
        self._nodes: Nodes
        self._packet_limits = PacketLimits()
        self._handlers: dict[str, dict[str, Handler]] = {"/": {}}
        self._namespaces = Namespaces(self._handlers.keys)
        self._uplink = Uplink(self._open)
        self._dispatcher: Dispatcher | None = None
        self._fetches = Fetches(self.linked)
        self._is_serving = False
        self._has_warned_of_disconnect = False
        self._outbound = Outbound(mutes_standby(), log)
        self._confirmations = Confirmations()
        self._runs = EmitRuns(log)
        self._presence, self._members = Presence(log, can_await=True), Members(self._is_heard)

    def on(self, event: str, namespace: str = "/") -> Callable[[H], H]:
        """Registers a function or a coroutine function. It gets the socket and the arguments, and returns the ack."""

        def register(handler: H) -> H:
            self._handlers.setdefault(namespace, {})[event] = handler
            self._namespaces.report()
            return handler

        return register

    def on_presence(self, handler: P) -> P:
        """Registers the function that gets lists of events: who has joined and left the rooms with presence.

        It needs `presence.notify = "application"` on the nodes. The cluster repeats a list until the function returns
        within `webhook.timeout`. So store the last `seq` together with the changes, and skip the events up to it.
        """
        check_handler(handler, can_await=True)
        self._presence.set_handler(handler)
        return handler

    def emit(
        self,
        event: str,
        *args: object,
        to: Rooms = (),
        skip: Rooms = (),
        namespace: str = "/",
        session: Filter | None = None,
        direct: bool = False,
    ) -> None:
        """Emits to rooms on all nodes, or to the whole namespace. Raises `ConnectionError` unless the worker serves.

        With `session`, a client's session must also have each of these keys with an equal value.
        For `direct`, see `Socket.emit`.
        """
        if to is None:
            log.warning("emit(%r, to=None) reaches nobody. To reach the whole namespace, leave `to` out", event)
        flags = DIRECT if direct else 0
        payload = self._packet_limits.check(encode_args((event, *args)), 1 + len(args), namespace)
        frame = emit_frame(namespace, room_names(to), room_names(skip), payload, flags)
        self._write(frame, session)
        self._note_emit()

    def _note_emit(self) -> None:
        if self._runs.note_emit():
            self._runs.warn()
        if not self._is_heard():
            self._outbound.report_loss()

    def sockets_join(
        self,
        *rooms: object,
        to: Rooms | None = None,
        skip: Rooms = (),
        namespace: str = "/",
        session: Filter | None = None,
    ) -> Confirmation:
        """Adds the selected sockets of all nodes to `rooms`. An empty `to` selects nobody. Returns as `Socket.join`."""
        return self._change_rooms("sockets_join", namespace, to, skip, session, room_names(*rooms))

    def sockets_leave(
        self,
        *rooms: object,
        to: Rooms | None = None,
        skip: Rooms = (),
        namespace: str = "/",
        session: Filter | None = None,
    ) -> Confirmation:
        return self._change_rooms("sockets_leave", namespace, to, skip, session, room_names(*rooms))

    def _change_rooms(
        self, kind: str, namespace: str, to: Rooms | None, skip: Rooms, session: Filter | None, rooms: list[str]
    ) -> Confirmation:
        if not (frame := self._selection(kind, namespace, to, skip, rooms)):
            return Confirmation.immediate()
        frame = self._checked(frame, session)
        if self._outbound.is_muted or fate("join") == "drop":
            return Confirmation.immediate()
        return self._confirmations.send(frame, self._outbound.send)

    def disconnect_sockets(
        self,
        *,
        to: Rooms | None = None,
        skip: Rooms = (),
        namespace: str = "/",
        session: Filter | None = None,
        close: bool = False,
    ) -> None:
        """After `stop` or a stop signal, a call without `to` and `session` spares the clients of other workers."""
        if to is not None or session is not None or not self._uplink.is_stopping:
            self._select("sockets_disconnect", namespace, to, skip, session, close)
            return
        check_namespace(namespace)
        self._require_serving()
        if not self._has_warned_of_disconnect:
            self._has_warned_of_disconnect = True
            log.warning(ONLY_OWN_SOCKETS)
        skipped = room_names(skip)
        for socket in self._dispatcher.remaining_sockets() if self._dispatcher else ():
            if socket.namespace == namespace and socket.rooms.isdisjoint(skipped):
                socket.disconnect(close=close)

    async def fetch_sockets(
        self, *, to: Rooms | None = None, skip: Rooms = (), namespace: str = "/", session: Filter | None = None
    ) -> list[dict[str, Any]]:
        """Returns `id`, `handshake`, `rooms`, `data` and `session` of each selected socket.

        Waits until each node has answered or is declared dead. If the worker stops first, the call is cancelled.
        """
        self._require_serving()
        # An iterator can be read only once.
        rooms, skipped = None if to is None else room_names(to), room_names(skip)

        async def attempt() -> Rows:
            dispatcher = self._dispatcher
            if not dispatcher or dispatcher.outbox.is_closed:
                raise ConnectionError("the worker has no link to a node")
            dispatcher.save_data()
            with dispatcher.questions.open() as (ask, answer):
                if not self._select("fetch", namespace, rooms, skipped, session, ask):
                    return []
                return await answer

        return await self._fetches.fetch(attempt)

    async def members(
        self, to: Rooms | None = None, *, namespace: str = "/", skip: Rooms = (), session: Filter | None = None
    ) -> list[RoomMember]:
        """Returns the users in one room or several, on all nodes, sorted by room and user.

        Raises `ClusterError`. Its code is "BadTarget" for a room outside `presence.rooms`, for no room, and for `skip`
        and `session`, which select sockets and not users.
        """
        rooms = member_rooms(to, namespace, bool(room_names(skip)) or session is not None)
        return await self._members.read(namespace, rooms, wait_with_asyncio) if rooms else []

    def _select(
        self, kind: str, namespace: str, to: Rooms | None, skip: Rooms, session: Filter | None, last: object
    ) -> bool:
        """Returns whether it has sent the frame."""
        if frame := self._selection(kind, namespace, to, skip, last):
            self._write(frame, session, kind == "fetch")
        return frame is not None

    def _selection(self, kind: str, namespace: str, to: Rooms | None, skip: Rooms, last: object) -> Payload | None:
        """Returns `None` if `to` selects nobody."""
        check_namespace(namespace)
        rooms = [] if to is None else room_names(to)
        return encode_frame(kind, namespace, rooms, room_names(skip), last) if rooms or to is None else None

    def _write(self, frame: Payload, session: Filter | None, is_query: bool = False) -> None:
        frame = self._checked(frame, session)
        if fate("ask" if is_query else "emit") == "send":
            (self._dispatcher.outbox.write if self._dispatcher and is_query else self._outbound.send)(frame)

    def _checked(self, frame: Payload, session: Filter | None) -> Payload:
        """Adds the filter. Raises if the worker cannot send the frame."""
        if session is not None:
            frame = filtered(frame, session)
        self._require_serving()
        return frame

    def is_active(self) -> bool:
        """False for a standby of the placement "single", and for a worker without a link."""
        outbound = self._outbound
        has_key = outbound.role is Role.ACTIVE and not (self._dispatcher and self._dispatcher.has_let_go)
        has_key = has_key and self._nodes.lease.is_valid(time.monotonic())
        return outbound.is_linked and not outbound.is_stopped and (has_key or not outbound.is_single)

    def stop(self) -> None:
        """Makes `serve` hand the clients over and return."""
        self._uplink.stop(is_exiting=True)

    async def run(self) -> None:
        """Serves until SIGTERM or Ctrl-C."""
        loop = asyncio.get_running_loop()
        with contextlib.ExitStack() as handlers:
            for number in STOP_SIGNALS:
                try:
                    loop.add_signal_handler(number, self.stop)
                except NotImplementedError:
                    # The loops of Windows handle no signals. This handler must not outlive its loop.
                    earlier = signal.signal(number, lambda *_: loop.call_soon_threadsafe(self.stop))
                    handlers.callback(signal.signal, number, earlier or signal.SIG_DFL)
            await self.serve()

    async def serve(self) -> None:
        """Serves until `stop`, and dials the next node when a link ends. Raises `ConfigurationError`."""
        note_worker_start()
        self._is_serving, self._fetches = True, Fetches(self.linked)
        self._outbound.is_stopped = False
        self._runs.note_loop()
        try:
            self._nodes = Nodes(self._namespaces, self._outbound, self._program, self._url, self._key)
            self._nodes.has_handlers = lambda: any(self._handlers.values()) or self._presence.has_handler
            self._packet_limits = self._nodes.packet_limits
            await self._uplink.serve(self._nodes)
            self._nodes.takeover.exit_if_old()
        finally:
            self._is_serving = False
            self._fetches.end()
            self.linked.clear()
            if not self._is_heard():
                self._confirmations.note_end_of_link()
            self._outbound.note_stop()

    def _open(self, node: Node, outbox: Outbox) -> Dispatcher:
        dispatcher = Dispatcher(
            outbox,
            node,
            self._nodes.lease,
            self._handlers,
            self._uplink.spawn,
            self.linked.clear,
            self._presence,
            self._members,
            self._confirmations,
            self._note_emit,
        )
        dispatcher.parts.write_early = lambda: self._uplink.write_at_once(holds_done=dispatcher.reconnects)
        self._dispatcher = dispatcher
        self._namespaces.note_link(outbox)
        self._link_reports.note_link(node, self._nodes)
        self.linked.set()
        return dispatcher

    def _is_heard(self) -> bool:
        """The link can outlast `serve`."""
        return self._is_serving or (self._dispatcher is not None and not self._dispatcher.outbox.is_closed)

    def _require_serving(self) -> None:
        if not self._is_heard():
            raise ConnectionError("the worker has no link to a node, because it has not started or has stopped")
