"""The calls of a python-socketio server as frames, across all its links. Both kinds of servers use it."""

import itertools
from collections.abc import Callable, Hashable
from concurrent.futures import Future
from contextvars import Context, copy_context
from typing import Any, NamedTuple, Protocol

from flotilla_worker.calls.confirmations import TIMEOUT, Confirmation, Confirmations, Write
from flotilla_worker.calls.guests import guests_of
from flotilla_worker.calls.members import Members
from flotilla_worker.calls.outbound import Outbound
from flotilla_worker.calls.presence import Presence
from flotilla_worker.calls.rules import Effect
from flotilla_worker.data.session import Filter, checked_filter, filtered, matches
from flotilla_worker.link.codec import arguments
from flotilla_worker.link.link_core import Node
from flotilla_worker.link.link_reports import LinkReports
from flotilla_worker.link.outbox import Outbox
from flotilla_worker.link.payload import DIRECT, Payload, emit_frame, encode_frame, room_name, room_names
from flotilla_worker.process.program import channel_name, ignores_channel, program_name
from flotilla_worker.settings import ConfigurationError, Nodes, mutes_standby
from flotilla_worker.sockets.dropped_effects import drops_effects
from flotilla_worker.sockets.life import CONNECTING, GONE, LOST, SERVED, Cause, Life, Phase, ending_socket, fate
from flotilla_worker.sockets.namespaces import Namespaces
from flotilla_worker.sockets.recovery_checks import RecoveryChecks
from flotilla_worker.standby.role import Role

from ..adapters.kept_manager import NO_QUEUE, KeptManager
from ..adapters.queue_reader import QueueReader, open_reader
from ..data.private_keys import PrivateKeys
from ..data.sessions import Session
from ..handshakes.handshakes import Handshakes
from ..handshakes.proxy import ClientPort
from ..handshakes.replay import Replay
from ..process import trial
from ..process.parser_limits import parser_limits
from ..process.serializers import check_serializer, decode_arguments, encode_arguments
from ..process.settings_check import SettingsCheck, wanted_timeout_ms
from ..settings import keeps_adapter, log, reconnects_at_handover, session_keys, skips_middleware
from ..sockets.contexts import inherit, running_context
from ..sockets.dispatcher import Dispatcher, Job, close_room_frame
from ..sockets.registry import Registry
from ..sockets.socket import Held, RunningEvent, Socket, current, current_event
from ..standby.standby import Standby

# Flags of the frame `emit`: only the sockets of this worker, and an id in `except` names only its socket.
OWN_SOCKETS, EXCEPT_SOCKETS = 4, 8
# After a join or a leave has failed with one of these codes, the client should send its event again.
OUTAGES = ("NoQuorum", "Timeout", "Draining", "Unreachable")
SPARED = (
    "disconnect() has no effect on a socket that this stopping worker has handed over. To disconnect that socket, use "
    "an Emitter"
)


class Packet(NamedTuple):
    """An emit without its recipients."""

    args: Payload
    callback: Callable[..., object] | None
    flags: int


class Runner(Protocol):
    """Runs handlers as tasks, threads or greenlets."""

    def submit(self, lane: Hashable, job: Job, is_exclusive: bool, context: Context) -> None:
        """A job starts when the one before it in its lane has ended, or waits and is not exclusive.

        It runs in `context`, which only the exclusive jobs of one lane may share.
        """

    async def call(self, function: Callable[..., Any], *args: object) -> Any:
        """Calls code of the application."""

    def write_early(self, holds_done: bool) -> None:
        """Lets the effects so far leave before the calling handler blocks. No other handler starts because of it.

        With `holds_done`, the `done` of the calling handler does not leave with them.
        """

    async def wait(self, outcome: Future[Any], seconds: float) -> None:
        """Waits for the node where python-socketio would not wait.

        If the caller is a job, the later jobs of its lane wait too, up to `MAX_HELD_JOBS` and `MAX_HELD_SECONDS`.
        """

    async def wait_alone(self, outcome: Future[Any], seconds: float | None) -> None:
        """Waits like code of the application, so the later jobs of the caller's lane start."""


class Bridge:
    def __init__(self, server: Any, runner: Runner, options: dict[str, Any]) -> None:
        self.server = server
        self.runner = runner
        namespaces = Namespaces(lambda: {*server.handlers, *server.namespace_handlers, *server.namespaces})
        self.outbound = Outbound(mutes_standby(), log)
        self.nodes = Nodes(namespaces, self.outbound, program_name())
        self.settings_check = SettingsCheck(server, options)
        self.nodes.check_settings = self.settings_check.answer
        self.nodes.extras.update(separate_sessions=True, allow_request=True, answers_requests=True)
        self.handshakes = Handshakes(self, options)
        self.nodes.has_handlers = self.has_handlers
        self._link_reports = LinkReports(log)
        self.reconnects = reconnects_at_handover()
        self.nodes.extras["reconnects"] = self.reconnects
        self.session_keys = session_keys()
        self.private_keys = PrivateKeys(self.session_keys)
        self.registry = Registry(server)
        # Each connection begins with a copy.
        self.context = running_context() if server.is_asyncio_based() else Context()
        self.callbacks: dict[int, tuple[Callable[..., object], Context]] = {}
        self.transports: dict[int, str] = {}
        self.client_port: ClientPort | None = None
        self.open_flask_session: Callable[[Socket], object] | None = None
        self.replay: Replay | None = None
        self.skips_middleware = skips_middleware()
        self.has_asgi_app = False
        self.node_path = "/socket.io/"
        self.allows_eio3 = False
        self.is_started = self.has_ended = False
        self.standby = Standby(self)
        self.presence = Presence(log, can_await=server.is_asyncio_based())
        self.members = Members(lambda: self.is_heard)
        self.confirmations = Confirmations()
        # One item for each call of an event's handler that waits for a confirmation.
        self.waiting_events: list[RunningEvent] = []
        self.kept: KeptManager | None = None
        self.queue_reader: QueueReader | None = None
        self._replaced_queue: object = None
        self._dispatcher: Dispatcher | None = None
        self._asks = itertools.count(1)
        self._changed_namespace = "/"
        self._warnings: set[str] = set()

    def keep(self, manager: object) -> None:
        """An application can set another manager at each startup."""
        self.kept = KeptManager(self, manager)
        if self.is_serving:
            self.kept.listen()

    def replace_queue(self, manager: object) -> None:
        """The queue is read only once the server serves clients, so a job that imports it does not connect."""
        self._replaced_queue, self.queue_reader = manager, None
        if self.is_serving:
            self._read_queue()

    def _read_queue(self) -> None:
        with self.registry.lock:
            self.queue_reader = self.queue_reader or open_reader(self, self._replaced_queue)
            if self.queue_reader:
                self.queue_reader.listen()

    def has_handlers(self) -> bool:
        return bool(self.server.handlers or self.server.namespace_handlers or self.presence.has_handler)

    def prepare_link(self) -> None:
        """Called before the first link. Raises `ConfigurationError`."""
        check_serializer(self.server.packet_class)
        self.nodes.extras["channel"] = channel_name(self.server._given_manager)
        self.nodes.extras["ignores_channel"] = ignores_channel()
        self.nodes.extras["timeout_ms"] = wanted_timeout_ms(self.server.eio)
        limits = parser_limits(self.server.packet_class)
        self.nodes.extras["parser_limits"] = self.nodes.packet_limits.of_parser = limits
        if self.kept:
            self.nodes.extras["kept_adapter"] = True
            self.kept.listen()
        elif keeps_adapter():
            raise ConfigurationError(NO_QUEUE)
        else:
            self._read_queue()

    def note_start(self) -> None:
        self.is_started, self.has_ended = True, False
        self.outbound.is_stopped = False
        self.standby.note_start()

    def note_stop(self) -> None:
        self.outbound.note_stop()
        with self.registry.lock:
            self.has_ended = True
            if not self.is_linked:
                self.confirmations.note_end_of_link()

    @property
    def is_serving(self) -> bool:
        return self.is_started and not self.has_ended

    @property
    def is_heard(self) -> bool:
        """Whether calls can reach the cluster. After a signal, the link can outlast the handover."""
        return self.is_started and (not self.has_ended or self.is_linked)

    def add_start_context(self) -> None:
        """Lets handlers also see the caller's context variables. The caller is the web server, and never a request."""
        self.context = self.context.copy()
        self.context.run(inherit, copy_context())

    def warn_once(self, subject: str, message: str) -> None:
        if subject not in self._warnings:
            self._warnings.add(subject)
            log.warning("%s", message)

    def link(self, node: Node, outbox: Outbox) -> Dispatcher:
        self.note_node(node)
        self.members.note_link(outbox)
        with self.registry.lock:
            dispatcher = self._dispatcher = Dispatcher(self, outbox, node.welcome)
        self._link_reports.note_link(node, self.nodes)
        self.note_listener(self.standby.own_listener)
        return dispatcher

    def note_listener(self, address: object) -> None:
        """With a lifespan, the web server listens only after the link."""
        self.standby.own_listener = address
        if self.is_linked:
            trial.write_note(self.nodes.extras.get("program"), address)

    def note_node(self, node: Node) -> None:
        """Called for a new link, and when the link moves."""
        welcome = node.welcome
        self.settings_check.report(welcome)
        if "generate_id" in vars(self.server.eio):
            self.warn_once("ids", "sio.eio.generate_id has no effect: the nodes choose the ids")
        with self.registry.lock:
            self.standby.note_link(welcome, node.local_host)
            self.client_port = ClientPort.of(node.url, welcome)
            self.node_path = f"{self.client_port.path}/"
            self.allows_eio3 = bool(welcome["settings"].get("engine.allow_eio3"))
        self.handshakes.note_link(welcome)
        self.presence.note_link(welcome)

    def unlink(self) -> None:
        with self.registry.lock:
            self._dispatcher = self.client_port = None
            self.callbacks.clear()
            self.transports.clear()
            self.confirmations.note_end_of_link()
        self.members.note_end_of_link()

    @property
    def is_full(self) -> bool:
        """Whether a sender should wait for the link."""
        dispatcher = self._dispatcher
        return dispatcher is not None and dispatcher.outbox.is_full

    @property
    def is_linked(self) -> bool:
        return self._dispatcher is not None

    @property
    def holds_sockets(self) -> bool:
        """Whether there is a link whose sockets have not been released to other workers."""
        dispatcher = self._dispatcher
        return dispatcher is not None and not dispatcher.has_let_go

    @property
    def has_single_key(self) -> bool:
        """With the placement "single": whether this worker is the active one."""
        return self.holds_sockets and self.outbound.role is Role.ACTIVE

    def ask_workers(self, event: str, callback: Callable[..., object]) -> None:
        """`callback` gets the answer of each other worker. Without a link, nothing happens."""
        with self.registry.lock:
            if self._dispatcher:
                self._dispatcher.outbox.send("server_emit", "/", [event], self._ask(callback))

    def encode(self, args: tuple[object, ...], offset_namespace: str | None = None) -> Payload:
        """Raises `ValueError` for a packet beyond the limits. For `offset_namespace`, see `PacketLimits.check`."""
        payload = encode_arguments(self.server.packet_class, args)
        return self.nodes.packet_limits.check(payload, len(args), offset_namespace)

    def decode(self, data: Any) -> Any:
        return decode_arguments(self.server.packet_class, data)

    def _filtered(self, frame: Payload, namespace: str, session: Filter | None) -> Payload:
        if session is None:
            return frame
        frame = filtered(frame, session)
        if self._dispatcher:
            self._dispatcher.share_sessions()
        if warning := self.private_keys.check(session, lambda: self.registry.participants(namespace, [None])):
            self.warn_once(warning, warning)
        return frame

    def _local(self, sid: object, namespace: str) -> Socket | None:
        socket = self.registry.get(sid, namespace)
        return socket if socket and not socket.outbox.is_closed else None

    def _drops(self, effect: Effect, target: Life | None = None) -> bool:
        """Also notes that the calling handler may have changed its session before this effect."""
        caller = current.get()
        if caller and caller.phase in SERVED and self._dispatcher:
            self._dispatcher.touched.add(caller)
        return fate(effect, caller, target) == "drop"

    def emit(
        self,
        event: str,
        data: object,
        namespace: str,
        to: object,
        skip_sid: object,
        callback: Callable[..., object] | None,
        is_local: bool,
        session: Filter | None,
        is_direct: bool,
    ) -> None:
        if session is not None:
            checked_filter(session)
        self.server.logger.info('emitting event "%s" to %s [%s]', event, to or "all", namespace)
        rooms, skip = None if to is None else room_names(to), [] if skip_sid is None else room_names(skip_sid)
        if self._drops("ask" if callback else "emit") or rooms == [] or self.outbound.is_muted:
            return
        flags = DIRECT if is_direct else 0
        packet = Packet(self.encode((event, *arguments(data)), None if callback else namespace), callback, flags)
        with self.registry.lock:
            if session is not None:
                self._broadcast(namespace, rooms or [], skip, packet, session)
            elif is_local:
                sockets = self.registry.participants(namespace, rooms or [None])
                skip += [socket.sid for socket in sockets if self._is_too_early(socket, rooms or [], None)]
                self._send_to_own(sockets, rooms or [], skip, packet)
            elif rooms and len(rooms) == 1 and (one := self._local(rooms[0], namespace)):
                self._emit_to_sid(one, skip, packet)
            else:
                self._broadcast(namespace, rooms or [], skip, packet, None)

    def _emit_to_sid(self, socket: Socket, skip: list[str], packet: Packet) -> None:
        # Only `send` waits for a socket that is not connected yet, and keeps its ack in order with its events.
        if socket.sid in skip or not (packet.callback or socket.holds or self._check_of(socket)):
            return self._broadcast(socket.namespace, [socket.sid], skip, packet, None)
        self._send(socket, packet)
        self._broadcast(socket.namespace, [guests_of(socket.sid)], skip, packet, None)

    def emit_to_own(
        self,
        sockets: list[Socket],
        rooms: list[str],
        skip: list[str],
        event: str,
        data: object,
        callback: Callable[..., object] | None,
    ) -> None:
        """`sockets` are this worker's members of `rooms` in one namespace. No rooms stand for all."""
        offset_namespace = sockets[0].namespace if sockets and not callback else None
        packet = Packet(self.encode((event, *arguments(data)), offset_namespace), callback, 0)
        with self.registry.lock:
            # A `send` frame follows a socket to its next worker, which reads the same queue.
            self._send_to_own(sockets, rooms, skip, packet, min_shared=1)

    def _send_to_own(
        self, sockets: list[Socket], rooms: list[str], skip: list[str], packet: Packet, min_shared: int = 2
    ) -> None:
        """Lets the connected sockets share a frame. It must not list their ids: other sockets can be in those rooms."""
        sockets = [socket for socket in sockets if socket.sid not in skip and not socket.outbox.is_closed]
        early = [socket for socket in sockets if socket.holds]
        excepted = {*skip, *(socket.sid for socket in early)}
        caller = current.get()
        if (
            len(sockets) - len(early) >= min_shared
            and not packet.callback
            # A frame that waits for the caller's connect would select its recipients too late.
            and not (caller and caller.holds)
            and all(socket.rooms.keys().isdisjoint(excepted) for socket in sockets)
        ):
            flags = packet.flags | OWN_SOCKETS | (EXCEPT_SOCKETS if excepted else 0)
            sockets[0].outbox.write(emit_frame(sockets[0].namespace, rooms, [*excepted], packet.args, flags))
            sockets = early
        for socket in sockets:
            self._send(socket, packet)

    def _ask(self, callback: Callable[..., object] | None, asked: Socket | None = None) -> int:
        if not callback:
            return 0
        ask = next(self._asks)
        self.callbacks[ask] = callback, asked.context if asked else self.context
        return ask

    def _send(self, socket: Socket, packet: Packet) -> None:
        ask = self._ask(packet.callback, socket)
        try:
            checks = self._check_of(socket)
            if not (checks and checks.take_emit(socket.number, packet.args, packet.flags, ask)):
                self._send_frame(socket, socket.ref.send_frame(packet.args, packet.flags, ask))
        except Exception:
            self.callbacks.pop(ask, None)
            raise

    def _check_of(self, socket: Socket) -> RecoveryChecks | None:
        """Only if the caller is the `connect` handler that decides on the recovery of this socket."""
        dispatcher = self._dispatcher
        if socket.is_checked and dispatcher and dispatcher.outbox is socket.outbox and socket is current.get():
            return dispatcher.checks if socket.number in dispatcher.checks.open else None
        return None

    def _send_frame(self, socket: Socket, frame: Payload) -> None:
        if fate("ask", caller := current.get(), socket) != "hold":
            socket.outbox.write(frame)
        elif not self._hold(socket, Held(frame)):
            self._hold(caller, Held.for_others(frame, frozenset([socket.sid]), False))

    def _broadcast(
        self, namespace: str, rooms: list[str], skip: list[str], packet: Packet, session: Filter | None
    ) -> None:
        # Only the node's `answered` removes a callback, so a frame that is never sent must leave none.
        ask = self._ask(packet.callback) if packet.callback and not self.outbound.is_full else 0
        try:
            self._write_broadcast(namespace, rooms, skip, packet, session, ask)
        except Exception:
            self.callbacks.pop(ask, None)
            raise

    def _write_broadcast(
        self, namespace: str, rooms: list[str], skip: list[str], packet: Packet, session: Filter | None, ask: int
    ) -> None:
        caller = current.get()
        target = rooms
        if len(rooms) == 1 and rooms[0] in skip:
            # Every node can reach the guests of a socket without that socket.
            target, skip = [guests_of(rooms[0])], [name for name in skip if name != rooms[0]]
            if caller and caller.sid == rooms[0]:
                rooms = target
        is_held = caller is not None and caller.holds
        if caller and is_held and self._is_too_early(caller, rooms, session):
            skip = [*skip, caller.sid]

        def frame_except(names: list[str]) -> Payload:
            flags = packet.flags | (EXCEPT_SOCKETS if names else 0)
            return emit_frame(namespace, target, names, packet.args, flags, ask)

        frame = self._filtered(frame_except(skip), namespace, session)
        if not (caller and is_held):
            self.outbound.send(frame)
            return
        wanted = dict(session or {})
        is_recipient = (
            caller.namespace == namespace
            and caller.sid not in skip
            and caller.rooms.keys().isdisjoint(skip)
            and (not rooms or self._reaches_early(caller, rooms, session))
            and matches(caller.shared.values, wanted)
        )

        def split() -> tuple[Payload, Payload | None]:
            others = frame_except([*skip, caller.sid])
            own = None
            if is_recipient:
                own = caller.ref.send_frame(packet.args, packet.flags, self._ask(packet.callback, caller))
            return filtered(others, wanted) if wanted else others, own

        self._hold(caller, Held(frame, split, frozenset([*rooms, *skip]), True))

    def _is_too_early(self, socket: Socket, rooms: list[str], session: Filter | None) -> bool:
        return socket.phase is Phase.ADMITTING and not self._reaches_early(socket, rooms, session)

    def _reaches_early(self, socket: Socket, rooms: list[str], session: Filter | None) -> bool:
        """Whether python-socketio would send an emit of the `connect` handler to the new socket, too."""
        if rooms:
            return any(room == socket.sid or room in socket.rooms for room in rooms)
        return session is not None or not hasattr(self.server.manager, "is_pre_connected")

    def _hold(self, socket: Socket | None, held: Held) -> bool:
        if socket is None or not socket.holds:
            return False
        socket.outbox.check(held.frame)
        socket.held.append(held)
        return True

    def _keep_order(self, is_overtaken: Callable[[Held], bool]) -> None:
        """Called before a change for other sockets, which does not wait for the caller's connect."""
        if caller := current.get():
            caller.release_for_others(is_overtaken)

    def change_room(
        self, kind: str, sid: object, room: object, namespace: str, session: Filter | None, writes_early: bool = True
    ) -> None:
        """`kind` is "join" or "leave". With `writes_early`, the change leaves before the calling handler blocks."""
        if not isinstance(room, Hashable) or room is None:
            raise TypeError(f"A room must be a string or a number, not {type(room).__name__}")
        if not isinstance(room, str) and has_no_name(room):
            message = f"equal objects of {type(room).__name__} are different rooms, because the class has no __str__"
            self.warn_once(message, message)
        name = room_name(room)
        # A socket is in the room of its id already. It must not become its own guest.
        effect: Effect = "join" if kind == "join" else "leave"
        if self._drops(effect, ended_with_link(sid, namespace)) or (kind == "join" and name == sid):
            return
        with self.registry.lock:
            socket = self._local(sid, namespace) if session is None else None
            # A held emit leaves out its new socket by itself if that joins the room later.
            if not socket or socket is not current.get():
                self._keep_order(lambda held: name in held.names)
            elif kind == "leave":
                socket.keep_own_copies(name)
            if not socket:
                frame = self._selection(f"sockets_{kind}", sid, namespace, session, [name])
                self._write_change(frame, self.outbound.send, namespace)
            else:
                (self.registry.enter if kind == "join" else self.registry.leave)(socket, room)
                if fate(effect, target=socket) == "drop":
                    return
                if socket is current.get() and (event := current_event.get()):
                    event.has_changed_rooms = True
                # The rooms of a new socket take effect together with its connect.
                writes_early = writes_early and socket.phase not in (Phase.ADMITTING, *GONE)
                self._write_change(socket.ref.frame(kind, [name]), socket.outbox.write, namespace)
        if writes_early:
            self._write_early()

    def _selection(self, kind: str, sid: object, namespace: str, session: Filter | None, last: object) -> Payload:
        """For a socket of another worker, or for those of a filter."""
        rooms = [] if sid is None and session is not None else [room_name(sid)]
        guests = [*map(guests_of, rooms)]
        return self._filtered(encode_frame(kind, namespace, rooms, guests, last), namespace, session)

    def close_room(self, room: object, namespace: str) -> None:
        names = [room_name(room)]
        # python-socketio refuses this from version 5.17 on.
        if self.registry.get(room, namespace) and hasattr(self.server.manager, "is_sid_room"):
            raise ValueError("cannot close a sid room")
        if self._drops("leave"):
            return
        with self.registry.lock:
            self._keep_order(lambda held: names[0] in held.names)
            for socket in self.registry.participants(namespace, names):
                self.registry.leave(socket, room)
                # The cluster cannot select a socket that is not connected yet.
                if socket.holds:
                    socket.send(("leave", names))
            frame = close_room_frame(namespace, names[0])
            self._write_change(frame, self.outbound.send, namespace)
        self._write_early()

    def _write_early(self) -> None:
        """The `done` of a `connect` handler releases the client's CONNECT, so it must follow the later changes."""
        caller = current.get()
        self.runner.write_early(holds_done=caller is not None and caller.phase in CONNECTING)

    def _write_change(self, frame: Payload, write: Write, namespace: str) -> None:
        self._changed_namespace = namespace
        write(frame)

    def _can_wait(self) -> bool:
        caller = current.get()
        # The `disconnect` handlers of a lost link must end soon, because another worker may need what they save.
        has_lost_link = caller is not None and caller.outbox.is_closed and not self.is_linked
        return self.is_heard and not has_lost_link and not self.outbound.is_muted

    async def confirm_rooms(self) -> None:
        with self.registry.lock:
            if self._drops("join") or not self._can_wait():
                return
            confirmation = self.confirmations.barrier(self.outbound.send, self._changed_namespace)
        await self._wait_for(confirmation)

    async def _wait_for(self, confirmation: Confirmation) -> None:
        """Never raises, because the loops of an application must outlast an outage, as they do with Redis."""
        if event := current_event.get():
            self.waiting_events.append(event)
        try:
            await self.runner.wait(confirmation.outcome, TIMEOUT)
        finally:
            if event:
                self.waiting_events.pop()
        if failure := confirmation.failure():
            log.warning("a join or a leave may not have taken effect: %s", failure)
            if failure.code in OUTAGES and event:
                event.gets_ack = False

    async def catch_up(self, socket: Socket) -> None:
        """Returns when the node has reported the changes of the socket's rooms that are committed by now."""
        with self.registry.lock:
            if socket.outbox.is_closed:
                return
            confirmation = self.confirmations.fetch(socket.outbox.write, socket.namespace, socket.sid)
        await self._wait_for(confirmation)

    async def drain(self, sid: object, namespace: str, seconds: float | None) -> bool | None:
        """Returns `None` after `seconds`."""
        dispatcher = self._dispatcher
        socket = self._local(sid, namespace)
        if not (socket and dispatcher and dispatcher.outbox is socket.outbox):
            return False
        with dispatcher.drains.open(socket.number) as outcome:
            await self.runner.wait_alone(outcome, seconds)
            return outcome.result() if outcome.done() else None

    async def disconnect(self, sid: object, namespace: str, session: Filter | None) -> None:
        with self.registry.lock:
            socket, dispatcher = self._local(sid, namespace) if session is None else None, self._dispatcher
            if self._drops("disconnect", socket or ended_with_link(sid, namespace)):
                return
            # Shutdown code often disconnects the clients that it remembers.
            if dispatcher and dispatcher.spares(sid, socket, current.get()):
                return self.warn_once("spared", SPARED)
            if not socket or socket is not current.get():
                self._keep_order(lambda held: held.is_broadcast or session is not None or sid in held.names)
            if not (socket and dispatcher):
                self.outbound.send(self._selection("sockets_disconnect", sid, namespace, session, False))
                return None
            if socket.phase in CONNECTING:
                return dispatcher.refuse(socket, {"message": "Connection rejected by server"})
            socket.release_held()
            socket.send(("disconnect", False))
            dispatcher.end_socket(socket, Cause.DISCONNECTED, is_final=True)
        await dispatcher.run_disconnect(socket, "server disconnect")

    def socket(self, sid: object, namespace: str | None) -> Socket:
        """For a caller that may change the session."""
        socket = self.registry.get(sid, namespace or "/") or self._unlinked_caller(sid, namespace or "/")
        if not socket:
            raise KeyError("Session not found")
        if dispatcher := self._dispatcher:
            dispatcher.touch(socket)
        return socket

    def _unlinked_caller(self, sid: object, namespace: str) -> Socket | None:
        """A handler that outlasts its link, or the connection of a recoverable socket, keeps the session."""
        caller = current.get()
        if (
            caller
            and (caller.outbox.is_closed or caller.cause in LOST or caller.ref.is_stale)
            and (caller.running_handlers or caller.phase in CONNECTING)
        ):
            return caller if (caller.sid, caller.namespace) == (sid, namespace) else None
        return None

    def save_session(self, sid: object, session: Session, namespace: str | None) -> None:
        with self.registry.lock:
            socket = self.socket(sid, namespace)
            # A muted handler may change its own copy, but not the socket that has come back with the next link.
            if socket.cause in LOST or not drops_effects():
                socket.replace_session(session)

    def epoch(self, sid: object, namespace: str) -> int | None:
        # A handler that outlasts its link must not get the number with which the socket has come back.
        caller = current.get()
        socket = caller if caller and (caller.sid, caller.namespace) == (sid, namespace) else None
        epoch: int | None = (socket or self.socket(sid, namespace)).connection.get("epoch")
        return epoch

    def transport(self, sid: object, namespace: str | None) -> str:
        socket = self.socket(sid, namespace)
        return self.transports.get(socket.connection_number) or str(socket.connection["transport"])


def ended_with_link(sid: object, namespace: str) -> Life | None:
    """Returns the socket with this sid if its link has ended, and the caller is its `disconnect` handler."""
    socket = ending_socket.get()
    return socket if socket and socket.ref.link.is_closed and socket.ref.name[:2] == (namespace, sid) else None


def has_no_name(room: object) -> bool:
    """Whether an object can equal another, although its text is its address in memory."""
    kind: Any = type(room)
    return kind.__eq__ is not object.__eq__ and (kind.__str__, kind.__repr__) == (object.__str__, object.__repr__)
